# Sums on both threads. Each round also compiles a new function, for which Julia writes code.
function main()
    for line in eachline(stdin)
        round = parse(Int, line)
        sums = zeros(Int, 2)
        Threads.@threads for part in 1:2
            for k in 1:200_000
                sums[part] = (31 * sums[part] + k * part + round) % 1_000_003
            end
        end
        scale = eval(:(x -> $round * x + 1))
        println(Base.invokelatest(scale, sums[1] + sums[2]))
        flush(stdout)
    end
end

main()
