// Many waits may share a signal. It gets one listener for all of them, because Node.js warns at the eleventh, and looks
// through all of a signal's listeners to add or remove one.

interface Listeners {
  readonly all: Set<() => void>;
  readonly callAll: () => void;
}

const bySignal = new WeakMap<AbortSignal, Listeners>();

export function onAbort(signal: AbortSignal, listener: () => void): void {
  (bySignal.get(signal) ?? listenTo(signal)).all.add(listener);
}

export function offAbort(signal: AbortSignal, listener: () => void): void {
  const listeners = bySignal.get(signal);
  if (!listeners?.all.delete(listener) || listeners.all.size > 0) return;
  bySignal.delete(signal);
  signal.removeEventListener('abort', listeners.callAll);
}

function listenTo(signal: AbortSignal): Listeners {
  const all = new Set<() => void>();
  const callAll = () => {
    for (const listener of all) listener();
  };
  const listeners = { all, callAll };
  bySignal.set(signal, listeners);
  signal.addEventListener('abort', callAll);
  return listeners;
}
