/** Finds the members of a set by a name. It is built at the first question, and costs nothing again once the set is empty. */
export class Lookup<T> {
  readonly #all: () => ReadonlySet<T>;
  readonly #nameOf: (member: T) => string | undefined;
  #byName: Map<string, Set<T>> | undefined;

  constructor(all: () => ReadonlySet<T>, nameOf: (member: T) => string | undefined) {
    this.#all = all;
    this.#nameOf = nameOf;
  }

  find(name: string): T[] {
    if (!this.#byName) {
      this.#byName = new Map();
      for (const member of this.#all()) this.onAdded(member);
    }
    return [...(this.#byName.get(name) ?? [])];
  }

  onAdded(member: T): void {
    if (!this.#byName) return;
    const name = this.#nameOf(member);
    if (name !== undefined) this.#byName.set(name, (this.#byName.get(name) ?? new Set<T>()).add(member));
  }

  onDeleted(member: T): void {
    if (this.#all().size === 0) this.#byName = undefined;
    if (!this.#byName) return;
    const name = this.#nameOf(member);
    if (name === undefined) return;
    const named = this.#byName.get(name);
    if (named?.delete(member) && named.size === 0) this.#byName.delete(name);
  }
}
