// The order in which the clients of a lock queue at the servers: rendezvous hashing, the same in all libraries.

const FNV_OFFSET = 0xcbf29ce484222325n;
const FNV_PRIME = 0x100000001b3n;
const SEPARATOR = 0xff;

/** The indexes of the servers with these names, in the lock's order. */
export function orderOf(lock: string, names: readonly string[]): number[] {
  const start = fnv1a(fnv1a(FNV_OFFSET, Buffer.from(lock)), [SEPARATOR]);
  return names
    .map((name, server) => ({ server, rank: mix(fnv1a(start, Buffer.from(name))) }))
    .sort((a, b) => Number(a.rank - b.rank))
    .map(({ server }) => server);
}

function fnv1a(start: bigint, bytes: Iterable<number>): bigint {
  let hash = start;
  for (const byte of bytes) hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * FNV_PRIME);
  return hash;
}

/** The finalizer of SplitMix64. */
function mix(hash: bigint): bigint {
  const first = BigInt.asUintN(64, (hash ^ (hash >> 30n)) * 0xbf58476d1ce4e5b9n);
  const second = BigInt.asUintN(64, (first ^ (first >> 27n)) * 0x94d049bb133111ebn);
  return second ^ (second >> 31n);
}
