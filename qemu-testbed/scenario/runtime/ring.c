// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * ring rest|compute|ROUNDS: MPI ranks pass a block around, and print a checksum of each round.
 *
 * With a word, they spend time in that way before each round, until SIGURG arrives. The block is so
 * large that ranks on one node copy it with process_vm_readv().
 */
#include <mpi.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define WORDS (1 << 14)

static uint64_t own[WORDS], received[WORDS];
static volatile sig_atomic_t is_stopped;

static void stop(int signal)
{
	is_stopped = 1;
}

static void spend_time(const char *how)
{
	const clock_t end = clock() + 2 * CLOCKS_PER_SEC;

	if (!strcmp(how, "rest"))
		sleep(1);
	while (!strcmp(how, "compute") && clock() < end)
		for (volatile int i = 0; i < 1000000; i++)
			;
}

int main(int argc, char **argv)
{
	uint64_t sums[2] = { 0 };
	int rank, size, round = 0;

	MPI_Init(&argc, &argv);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	MPI_Comm_size(MPI_COMM_WORLD, &size);
	sigaction(SIGURG, &(struct sigaction){ .sa_handler = stop, .sa_flags = SA_RESTART }, NULL);
	while (!sums[1]) {
		spend_time(argv[1]);
		for (int i = 0; i < WORDS; i++)
			own[i] = (received[i] + sums[0] + i + rank) * 6364136223846793005 >> 7;
		MPI_Sendrecv(own, WORDS, MPI_UINT64_T, (rank + 1) % size, 0, received, WORDS,
			     MPI_UINT64_T, (rank + size - 1) % size, 0, MPI_COMM_WORLD,
			     MPI_STATUS_IGNORE);
		for (int i = 0; i < WORDS; i++)
			sums[0] = sums[0] * 31 + received[i];
		round++;
		sums[1] = is_stopped || round == atoi(argv[1]);
		MPI_Allreduce(MPI_IN_PLACE, sums, 2, MPI_UINT64_T, MPI_SUM, MPI_COMM_WORLD);
		if (!rank)
			printf("%d %016lx\n", round, sums[0]);
		fflush(stdout);
	}
	return MPI_Finalize();
}
