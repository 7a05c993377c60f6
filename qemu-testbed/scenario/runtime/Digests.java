import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Random;
import java.util.TreeMap;
import java.util.stream.IntStream;

/** Fills maps in a thread pool, and keeps their digest in a locked and mapped file. */
public class Digests {
    static long digest(long seed) {
        var random = new Random(seed);
        var map = new TreeMap<Integer, String>();
        for (int count = 0; count < 1000; count++) {
            map.put(random.nextInt(), Long.toHexString(random.nextLong()));
        }
        return map.hashCode();
    }

    public static void main(String[] arguments) throws Exception {
        var file = FileChannel.open(Path.of("state"), StandardOpenOption.CREATE,
                StandardOpenOption.READ, StandardOpenOption.WRITE);
        var lock = file.lock();
        var state = file.map(FileChannel.MapMode.READ_WRITE, 0, Long.BYTES);
        var input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            long seed = state.getLong(0);
            var parts = IntStream.range(0, 4).parallel();
            state.putLong(0, parts.mapToLong(part -> digest(seed + part)).sum());
            System.out.println(state.getLong(0));
        }
        lock.release();
    }
}
