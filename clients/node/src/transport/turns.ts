// Hands results over in the order in which they took their turns, although they become known in any order.

interface Turn {
  end?: () => void;
}

export class Turns {
  readonly #turns = new Set<Turn>();

  get isEmpty(): boolean {
    return this.#turns.size === 0;
  }

  /** Returns the function that ends this turn. It calls `end` as soon as all earlier turns have ended. */
  take(): (end: () => void) => void {
    const turn: Turn = {};
    this.#turns.add(turn);
    return (end) => {
      turn.end = end;
      for (const first of this.#turns) {
        if (!first.end) break;
        this.#turns.delete(first);
        first.end();
      }
    };
  }
}
