/* The race between FUSE and the ring.
 *
 * A short call through FUSE mostly waits for two wake-ups. On a ring both sides can spin for a moment instead. That is faster if
 * each has a processor and the mount answers from memory, and slower if not. No rule can tell which, so each thread measures it.
 *
 * A thread makes its short calls in legs of LEG calls, and reads the clock between two legs. A leg thus includes the program's own
 * work, and the ring wins only where the whole program gains.
 *
 *   FUSE for `rest` legs ---> the ring, while it wins two legs of three ---> it has lost: FUSE, for twice as long as before
 *                                                                       \--> after LONGEST_RUN legs: FUSE for two, to measure it again
 *
 * Legs count as votes and not by their time, so that a pause of the program decides nothing. */
#ifndef RACE_H
#define RACE_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/param.h>

enum {
	LEG = 32,
	FIRST_REST = 128, /* so many legs pay for a session */
	MOST_LOSSES = 4, /* the rest doubles so often */
	LONGEST_RUN = 512,
	CACHED_US = 2 * LEG, /* a shorter leg has not left the kernel */
	FIRST_SCORE = 5,
	BEST_SCORE = 16,
};

/* The zero value is the start. A signal handler may disturb the counts, which costs only time. */
struct race {
	int calls; /* of this leg */
	int legs; /* on this way */
	int score; /* of the ring; above 0 while calls take it */
	int losses; /* in a row */
	int64_t began; /* this leg, in us */
	int64_t by_fuse[2]; /* the times of its last legs */
};

static inline bool race_is_on_ring(const struct race *r) { return r->score > 0; }

/* race_end_leg chooses the way of the next leg. */
static inline void race_end_leg(struct race *r, int64_t now)
{
	int64_t took = now - r->began;
	r->began = now;
	r->calls = 0;
	r->legs++;
	if (!race_is_on_ring(r))
		r->by_fuse[r->legs % 2] = took;
	int64_t pace = MIN(r->by_fuse[0], r->by_fuse[1]);
	if (!race_is_on_ring(r)) {
		if (r->legs >= FIRST_REST << r->losses) {
			r->legs = 0;
			r->score = pace < CACHED_US ? 0 : FIRST_SCORE;
		}
		return;
	}
	r->score = took < pace - pace / 8 ? MIN(r->score + 1, BEST_SCORE) : r->score - 2;
	if (r->score == BEST_SCORE)
		r->losses = 0;
	if (!race_is_on_ring(r)) {
		r->legs = 0;
		r->losses = MIN(r->losses + 1, MOST_LOSSES);
	} else if (r->legs >= LONGEST_RUN) {
		r->score = r->losses = 0;
		r->legs = FIRST_REST - 2;
	}
}

#endif
