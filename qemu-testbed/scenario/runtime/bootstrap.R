# Resamples in two forked workers, and multiplies the counts with BLAS.
input <- file("stdin", "r")
state <- diag(20)
while (length(line <- readLines(input, 1))) {
    counts <- parallel::mclapply(1:2, mc.cores = 2, function(part) {
        set.seed(2 * as.integer(line) + part)
        matrix(tabulate(sample(400, 5000, replace = TRUE), 400), 20)
    })
    state <- (state %*% counts[[1]] + counts[[2]]) %% 1009
    cat(sum(state), state[1, 1:4], "\n")
    flush(stdout())
}
