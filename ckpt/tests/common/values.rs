//! Random strings, addresses and lists.

use ckpt::id::Slot;
use ckpt::Bytes;
use holon_simkit::Rng;

pub(super) fn word(rng: &mut Rng, end: usize) -> Bytes {
    let len = rng.index(end);
    let word: Vec<u8> = (0..len).map(|_| rng.byte().max(1)).collect();
    Bytes::from(word)
}

pub(super) fn path(rng: &mut Rng) -> Bytes {
    let mut path = vec![b'/'];
    for _ in 0..rng.below(4) {
        path.extend_from_slice(b"dir");
        path.push(b'a' + u8::try_from(rng.below(26)).expect("a letter"));
        path.push(b'/');
    }
    Bytes::from(path)
}

pub(super) fn slot(rng: &mut Rng) -> Slot {
    Slot::new(u8::try_from(rng.below(64)).expect("a slot")).expect("a slot")
}

pub(super) fn address(rng: &mut Rng) -> u64 {
    rng.below(1 << 47)
}

pub(super) fn some<T>(rng: &mut Rng, one: fn(&mut Rng) -> T) -> Vec<T> {
    (0..rng.below(3)).map(|_| one(rng)).collect()
}

pub(super) fn noise(rng: &mut Rng) -> Bytes {
    Bytes::from(some(rng, Rng::byte))
}
