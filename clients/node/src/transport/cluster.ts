const SLOTS = 16_384;
const CRC16_POLYNOMIAL = 0x1021;

/** The slot of a key: the CRC16 of what is in its first braces, or of the whole key. */
export function slotOf(key: string): number {
  let crc = 0;
  for (const byte of Buffer.from(/^[^{]*\{([^}]+)\}/.exec(key)?.[1] ?? key)) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = (crc << 1) ^ (crc & 0x8000 ? CRC16_POLYNOMIAL : 0);
  }
  return crc & (SLOTS - 1);
}
