// Async contexts, in which tracers and AsyncLocalStorage keep the program's current request. What the library does later
// for a request, from a shared timer or queue, must run in that request's context.
import { AsyncResource } from './builtins.js';

class Resource extends AsyncResource {
  /** Jest reports a resource as an open handle, unless it says that it does not keep the process alive. */
  hasRef(): boolean {
    return false;
  }
}

/** The async context in which it was made. `AsyncResource.bind` would cost many times as much. */
export class Context {
  readonly #resource = new Resource('Lockfence');

  run<T>(action: () => T): T {
    return this.#resource.runInAsyncScope(action);
  }
}

/** For work that serves all requests. */
export const background = new Context();
