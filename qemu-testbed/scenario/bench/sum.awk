# A CPU-bound task. Its argument is the number of iterations, which it prints with the result.
BEGIN {
    iterations = ARGV[1] + 0
    while (i++ < iterations)
        sum += i % 7
    printf "%s %.0f\n", ARGV[1], sum
}
