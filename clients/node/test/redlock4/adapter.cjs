// The API of redlock 4 (callbacks, bluebird, `unlock`) on lockfence/redlock: as much as redlock 4's own tests use.
const Bluebird = require('bluebird');
const { EventEmitter } = require('node:events');

const current = import('lockfence/redlock');

class LockError extends Error {
  constructor(message, attempts) {
    super(message);
    this.attempts = attempts;
  }
}

class Lock {
  constructor(redlock, resource, inner, attempts, attemptsRemaining) {
    Object.assign(this, { redlock, resource, inner, attempts, attemptsRemaining, expiration: inner.expiration });
  }

  unlock(callback) {
    this.expiration = 0;
    const isSame = String(this.resource) === String(this.inner.resources);
    const released = isSame
      ? this.inner.release().then(() => {})
      : Promise.reject(new LockError('this was not locked'));
    return Bluebird.resolve(released).nodeify(callback);
  }

  extend(ttl, callback) {
    return Bluebird.resolve(this.inner.extend(ttl))
      .then((inner) => Object.assign(this, { inner, expiration: inner.expiration }))
      .catch((error) => Bluebird.reject(new LockError(error.message, 0)))
      .nodeify(callback);
  }
}

class Redlock extends EventEmitter {
  constructor(servers, options) {
    super();
    if (servers.length === 0) throw new Error('no servers');
    this.servers = servers;
    this.retryCount = options.retryCount;
    this.inner = current.then(({ default: Current, ResourceLockedError }) => {
      const tellErrors = (error) => error instanceof ResourceLockedError || this.emit('clientError', error);
      return {
        once: new Current(servers, { ...options, retryCount: 0 }),
        patient: new Current(servers, options).on('error', tellErrors),
      };
    });
  }

  lock(resource, ttl, callback) {
    return this.lockWithOptions(resource, ttl, {}, callback);
  }

  // lockfence waits in a queue and does not count attempts. Here it is one if the lock was free, and two if it was not.
  lockWithOptions(resource, ttl, options, callback) {
    const retryCount = options.retryCount ?? this.retryCount;
    const acquire = async () => {
      const { once, patient } = await this.inner;
      const resources = [resource].flat();
      const lock = (inner, attempts) => new Lock(this, resource, inner, attempts, retryCount - attempts);
      return once.acquire(resources, ttl).then(
        (inner) => lock(inner, 1),
        async () => lock(await patient.acquire(resources, ttl, options), 2),
      );
    };
    return Bluebird.resolve(acquire())
      .catch((error) => Bluebird.reject(new LockError(error.message, retryCount + 1)))
      .nodeify(callback);
  }

  _lock(resource, value, ttl, callback) {
    return this.lock(resource, ttl, callback);
  }

  disposer(resource, ttl, onError = () => {}) {
    return this.lock(resource, ttl).disposer((lock) => lock.unlock().catch(onError));
  }

  quit(callback) {
    return Bluebird.all(this.servers.map((server) => server.quit())).nodeify(callback);
  }
}

module.exports = Object.assign(Redlock, { Lock, LockError });
