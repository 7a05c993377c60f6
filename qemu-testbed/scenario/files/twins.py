"""twins.py TURNS SEED… [--moved]: actors take turns at calls that a seed chooses. What each call
gives must be the same whether all are at home, two are moved, or one of these is placed instead.
`--moved` leaves the last of these runs out."""
import random
import sys

from stage import BALANCED, Stage, placed, sh

SPREAD = "/var/tmp/twins-spread"
BASES = ["/home/user", "/dev/shm"]
NAMES = ["a", "a", "b", "b", "c", "d", "e", "d/a", "d/b", "d/e", "d/e/a", "d/../a", "\udcff\n"]
FLAGS = ["0", "2", "2 | os.O_CREAT", "2 | os.O_CREAT", "2 | os.O_CREAT | os.O_EXCL",
         "2 | os.O_CREAT | os.O_APPEND", "1 | os.O_TRUNC", "os.O_NOFOLLOW", "2 | os.O_TMPFILE"]
LOCKS = ["F_SETLK", "F_GETLK", "F_OFD_SETLK", "F_OFD_GETLK"]
FDS = range(50, 53)
MAPPED_LEN = 80000
# The guard takes an actor home for a lock, so balanced actors are sent away again this often.
TURNS_AWAY = 50
# For each such stretch of turns and each actor, whether the actor stayed away throughout.
stayed_away: list[bool] = []


def stores(who: int) -> bool:
    """Whether an actor has a writable mapping, which would keep a balanced one at home for good."""
    return who != 0 and not BALANCED


def choose_mapped(dice: random.Random, who: int) -> str:
    """Each actor writes one file, and all have all three mapped. Stores through a mapping at home
    reach other nodes only with the next poll, so the actor at home uses pwrite alone."""
    size, at, other = dice.choice([1, 5000, 70000]), dice.choice([0, 4090]), dice.randrange(3)
    data = f"bytes([{dice.randrange(1, 256)}]) * {size}"
    store = [f"maps[{who}][{at}:{at + size}] = {data}"] * (2 if stores(who) else 0)
    return dice.choice([*store, f"os.pwrite(files[{who}].fileno(), {data}, {at})",
                        f"crc32(maps[{other}])", f"crc32(maps[{other}])",
                        f"crc32(os.pread(files[{other}].fileno(), {size}, {at}))",
                        f"crc32(get('m{other}'))"])


def map_files(stage: Stage) -> None:
    stage.home(f"for n in range(3): put(f'm{{n}}', bytes({MAPPED_LEN}))")
    for who, actor in enumerate(stage.all()):
        actor("files = [open(f'm{n}', 'rb') for n in range(3)]")
        reopen = f"files[{who}].close(); files[{who}] = open('m{who}', 'r+b')"
        # A mapping of a writable descriptor could be made writable, so it counts as such.
        if not BALANCED:
            actor(reopen)
        actor(f"maps = [mmap.mmap(f.fileno(), 0, prot=3 if f.writable() and {stores(who)} else 1) "
              "for f in files]")
        if BALANCED:
            actor(reopen)


def choose(dice: random.Random) -> str:
    pick, number = dice.choice, dice.randrange
    name, other, fd = ascii(pick(NAMES)), ascii(pick(NAMES)), pick(FDS)
    size, at = pick([1, 100, 4096, 5000, 70000]), pick([0, 0, 7, 4090, 66000])
    data = f"bytes([{number(1, 256)}]) * {size}"
    often = [
        f"new = os.open({name}, {pick(FLAGS)}, 0o666); os.dup2(new, {fd}); os.close(new)",
        f"crc32(get({name}))",
        f"facts(os.{pick(['stat', 'lstat'])}({name}))",
    ]
    return pick(3 * often + [
        f"put({name}, {data}, os.{pick(['O_TRUNC', 'O_APPEND', 'O_EXCL'])})",
        f"os.close({fd})",
        f"os.write({fd}, {data})",
        f"os.pwrite({fd}, {data}, {at})",
        f"crc32(os.read({fd}, {size}))",
        f"crc32(os.pread({fd}, {size}, {at}))",
        f"os.lseek({fd}, 0, {number(3)})",
        f"mapped({fd})",
        f"facts(os.fstat({fd}))",
        f"os.truncate({pick([name, fd])}, {at})",
        f"os.posix_fallocate({fd}, {at}, {size})",
        f"fcntl.flock({fd}, fcntl.LOCK_NB | fcntl.LOCK_{pick(['SH', 'EX', 'UN'])})",
        f"lock({fd}, fcntl.{pick(LOCKS)}, {number(3)}, {at}, {size})",
        f"os.mkdir({pick(['d', 'd/e', 'e'])!r})",
        f"os.rmdir({name})",
        f"os.unlink({name})",
        f"os.unlink({other})",
        f"os.rename({name}, {other})",
        f"os.link({name}, {other})",
        f"os.symlink({name}, {other})",
        f"os.readlink({name})",
        f"sorted(os.listdir({pick(['.', 'd', 'e'])!r}))",
        f"os.chmod({pick([name, fd])}, {pick([0o755, 0o700, 0o4755, 0o500, 0o300, 0o600])})",
        f"os.chown({name}, {pick([-1, 0, 1000])}, -1)",
        f"os.access({name}, {number(8)})",
        f"os.utime({pick([name, fd])}, ns=(0, {number(10**14)}))",
        f"os.setxattr({name}, 'user.a', b'{number(99)}')",
        f"(os.listxattr({name}), os.getxattr({name}, 'user.a'))",
        f"os.umask({pick([0o022, 0o077, 0])})",
        f"identity({name})",
    ])


def play(stage: Stage, seed: int, turns: int) -> list[tuple]:
    stage.enter(BASES[seed % len(BASES)])
    dice, log = random.Random(seed), []
    for actor in stage.all():
        actor("_ = os.umask(0o22)")
    map_files(stage)
    for turn in range(turns):
        if BALANCED and stage.is_spread and turn % TURNS_AWAY == 0:
            # An actor that holds a lock cannot move.
            has_stayed = stage.spread_again(may_stay=turn > 0)
            stayed_away.extend(has_stayed if turn > 0 else [])
        who = dice.randrange(3)
        code = choose(dice) if dice.randrange(5) else choose_mapped(dice, who)
        got = stage.all()[who].ask(code)
        log.append((who, code, got == stage.home.ask(code) if code.startswith("identity") else got))
    for actor in stage.all():
        actor("for it in maps + files: it.close()")
        actor(f"os.closerange({FDS.start}, {FDS.stop}); os.chdir('/')")
    sh(f"rm -r {stage.dir}")
    return log


def compare(stage: Stage, how: str, controls: dict[int, list[tuple]]) -> None:
    for seed, control in controls.items():
        for turn, (got, wanted) in enumerate(zip(play(stage, seed, len(control)), control)):
            before = "\n".join(map(ascii, control[max(turn - 25, 0):turn + 1]))
            assert got == wanted, f"seed {seed}, turn {turn}. At home:\n{before}\n{how}:\n{got!a}"


def main(words: list[str]) -> None:
    turns, *seeds = (int(word) for word in words if word != "--moved")
    stage = Stage()
    controls = {seed: play(stage, seed, turns) for seed in seeds}
    stage.spread()
    # The runner may disturb the network from here on.
    sh(f"touch {SPREAD}")
    compare(stage, "moved", controls)
    sh(f"rm {SPREAD}")
    assert any(stayed_away) or not BALANCED, "no actor has done its work away from home"
    if "--moved" not in words:
        stage.far.end()
        stage.far = placed()
        compare(stage, "placed", controls)
    for actor in stage.all():
        actor.end()


main(sys.argv[1:])
