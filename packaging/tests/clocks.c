/* A library for LD_PRELOAD that shifts the clock of the leases along with the wall clock, so that hours pass at once. */
#define clock_gettime shifted_wall_clock
#include "../../crates/testkit/src/wall_clock.c"
#undef clock_gettime

int clock_gettime(clockid_t clock, struct timespec *out) {
    int result = shifted_wall_clock(clock, out);
    if (result == 0 && clock == CLOCK_BOOTTIME) out->tv_sec += shift();
    return result;
}
