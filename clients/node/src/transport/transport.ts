// The queues and connections for the requests of one client. All views of that client share them, because a program
// can make a view for each request. A request names its view, whose options apply to that request alone.
import { driverOf, type Redis } from './clients.js';
import { Deferral } from './deferral.js';
import type { Driver, Kind, Words } from './driver.js';
import { Receipts } from './receipts.js';
import { Replicas } from './replicas.js';
import { Call, Router } from './router.js';
import { SpareKeys } from './spare-keys.js';

/** The ways to one primary. */
interface Primary {
  readonly router: Router;
  readonly deferral: Deferral;
  /** Only in a cluster. */
  readonly spares: SpareKeys | undefined;
}

/** By the client, or by the driver that shares none. */
const transports = new WeakMap<object, Transport>();

export class Transport {
  readonly receipts: Receipts;
  readonly replicas: Replicas;
  readonly #driver: Driver;
  /** In a cluster one for each primary, by its route. */
  readonly #primaries = new Map<unknown, Primary>();

  private constructor(driver: Driver) {
    this.#driver = driver;
    this.receipts = new Receipts(driver, this.send);
    this.replicas = new Replicas(driver);
  }

  /** A hook may lead to other keys or servers, so a view shares nothing while it has one. */
  static of(view: Driver): Transport {
    const owner = view.origin && !view.hasHook?.() ? view.origin : view;
    let transport = transports.get(owner);
    if (!transport) {
      transport = new Transport(owner === view ? view : driverOf(owner as Redis));
      transports.set(owner, transport);
    }
    return transport;
  }

  readonly send = (view: Driver, kind: Kind, key: string, words: Words, owner?: string): Promise<unknown> =>
    new Promise((resolve, reject) => this.routerOf(key).send(new Call(view, kind, key, words, owner, resolve, reject)));

  readonly routerOf = (key: string): Router => this.primaryOf(key).router;

  primaryOf(key: string): Primary {
    const driver = this.#driver;
    const node = driver.isCluster ? driver.route(key) : undefined;
    let primary = this.#primaries.get(node);
    if (!primary) {
      const router = new Router(driver, node, this.routerOf);
      const spares = driver.isCluster ? new SpareKeys((spare) => driver.route(spare) === node) : undefined;
      primary = { router, spares, deferral: new Deferral(driver, router, this.receipts, spares) };
      this.#primaries.set(node, primary);
    }
    return primary;
  }
}
