// A lease runs out while the machine is suspended, but the monotonic clock can stop. The system's uptime goes on.
//
// Reading the uptime is slow, so the wall clock says when to read it. The wall clock itself cannot be trusted, because it
// can be set.

/** The uptime is read when the wall clock has moved this far against the monotonic one. */
const STEP_MS = 100;

/** All in ms, except for `uptime`, which is in seconds. */
interface Clocks {
  awake(): number;
  wall(): number;
  uptime(): number;
}

/** The monotonic clock, plus the time for which the machine was suspended. */
export function withSuspends({ awake, wall, uptime }: Clocks): () => number {
  /** Bounds for how far the uptime is ahead of the monotonic clock. It has hundredths, or on some systems whole seconds. */
  const readLead = () => {
    const [before, seconds, after] = [awake(), uptime(), awake()];
    return { least: 1000 * seconds - after, most: 1000 * seconds - before + (Number.isInteger(seconds) ? 1000 : 10) };
  };
  let suspended = 0;
  let wallLead = wall() - awake();
  let known = readLead();
  return () => {
    const time = awake();
    if (Math.abs(wall() - time - wallLead) < STEP_MS) return time + suspended;
    wallLead = wall() - awake();
    const lead = readLead();
    if (lead.least > known.most) {
      suspended += lead.most - known.least;
      known = lead;
    }
    return time + suspended;
  };
}
