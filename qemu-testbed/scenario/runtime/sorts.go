// Sorts in goroutines. Since Go 1.25, the runtime keeps the cpu.max of its cgroup open. Like a
// program that exports metrics, this one also keeps reading two files of /proc.
package main

import (
	"bytes"
	"os"
	"slices"
	"strconv"
	"syscall"
)

func median(state int, result chan<- int) {
	var numbers []int
	for range 10000 {
		state = state * 48271 % 2147483647
		numbers = append(numbers, state)
	}
	slices.Sort(numbers)
	result <- numbers[len(numbers)/2]
}

func open(path string) *os.File {
	file, err := os.Open(path)
	if err != nil {
		panic(err)
	}
	return file
}

func checkStart(fd uintptr, start string) {
	text := make([]byte, len(start))
	if _, err := syscall.Pread(int(fd), text, 0); err != nil || string(text) != start {
		panic("a file begins with `" + string(text) + "` instead of `" + start + "`")
	}
}

func main() {
	// The runtime has opened cpu.max before anything else.
	const limit = 3
	cgroup, _ := os.ReadFile("/proc/self/cgroup")
	process, memory := open("/proc/self/stat"), open("/proc/meminfo")
	state, line, results := 1, make([]byte, 16), make(chan int)
	for {
		if count, _ := os.Stdin.Read(line); count == 0 {
			return
		}
		seed := state
		for part := range 4 {
			go median(seed+part, results)
		}
		for range 4 {
			state = (state + <-results) % 1000000007
		}
		checkStart(process.Fd(), strconv.Itoa(os.Getpid())+" (sorts)")
		checkStart(memory.Fd(), "MemTotal:")
		if bytes.Contains(cgroup, []byte("/holon-job-")) {
			checkStart(limit, "max ")
		}
		os.Stdout.WriteString(strconv.Itoa(state) + "\n")
	}
}
