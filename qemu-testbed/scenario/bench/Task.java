/** Task STEPS: a CPU-bound task. With "rate", it prints the steps that it does in a second. */
public class Task {
    static int value = 1;

    static void step() {
        for (int term = 0; term < 100000; term++) value = (value * 31 + term) % 1000003;
    }

    static double rate() {
        int steps = 0;
        for (long end = System.nanoTime() + 1500000000L; System.nanoTime() < end; steps++) step();
        return steps / 1.5;
    }

    public static void main(String[] args) {
        if (args[0].equals("rate")) {
            rate(); // Lets the compiler finish.
            System.out.println(rate());
        } else {
            for (int left = Integer.parseInt(args[0]); left > 0; left--) step();
            System.out.println(value);
        }
    }
}
