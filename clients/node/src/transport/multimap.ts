/** Values by a name, of which each can have several. */
export class Multimap<T> {
  readonly #sets = new Map<string, Set<T>>();

  get(name: string): T[] {
    return [...(this.#sets.get(name) ?? [])];
  }

  add(name: string, value: T): void {
    const set = this.#sets.get(name);
    if (set) set.add(value);
    else this.#sets.set(name, new Set<T>().add(value));
  }

  delete(name: string, value: T): void {
    const set = this.#sets.get(name);
    if (set?.delete(value) && set.size === 0) this.#sets.delete(name);
  }
}
