// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
//
// filecalls: lays files out in its directory, says "ready", and for each line of its input prints
// the nanoseconds that some calls take there, on one line.
#include <dirent.h>
#include <err.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define NAMES 1000
#define LASTS_NS 500000000
#define MUST(holds) ((holds) ? (void)0 : err(1, "%s", #holds))

static char block[4096];
static unsigned int serial;

static const char *new_name(const char *dir)
{
	static char name[32];

	snprintf(name, sizeof(name), "%s/%u", dir, serial++);
	return name;
}

static void put(const char *path)
{
	int fd = creat(path, 0644);

	MUST(write(fd, block, sizeof(block)) == sizeof(block) && !close(fd));
}

static void look(void)
{
	struct stat found;

	MUST(!stat("kept/0", &found));
}

static void miss(void)
{
	MUST(access(new_name("kept"), F_OK));
}

static void get(void)
{
	int fd = open("kept/0", O_RDONLY);

	MUST(read(fd, block, sizeof(block)) == sizeof(block) && !close(fd));
}

static void list(void)
{
	DIR *dir = opendir("kept");
	int count = 0;

	while (dir && readdir(dir))
		count++;
	MUST(count == NAMES + 2 && !closedir(dir));
}

static void make(void)
{
	put(new_name("busy"));
}

static void move(void)
{
	static int turn;

	turn = !turn;
	MUST(!rename(turn ? "busy/a" : "busy/b", turn ? "busy/b" : "busy/a"));
}

static long now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void measure(void (*call)(void))
{
	long began, count = 0;

	for (int i = 0; i < 4; i++)
		call();
	for (began = now(); now() - began < LASTS_NS; count++)
		call();
	printf("%ld ", (now() - began) / count);
}

int main(void)
{
	void (*calls[])(void) = { look, miss, get, list, make, move };
	char line[8];

	MUST(!mkdir("kept", 0755) && !mkdir("busy", 0755));
	for (int i = 0; i < NAMES; i++)
		put(new_name("kept"));
	put("busy/a");
	setlinebuf(stdout);
	puts("ready");
	while (fgets(line, sizeof(line), stdin)) {
		for (size_t i = 0; i < sizeof(calls) / sizeof(*calls); i++)
			measure(calls[i]);
		puts("");
	}
	return 0;
}
