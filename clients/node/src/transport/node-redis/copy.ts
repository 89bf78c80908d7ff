// Another connection with the settings of a node-redis client.
import type { Socket } from 'node:net';
import { warnOfDriver } from '../../warnings.js';
import { argsOf, type Connection, ignore, KEEP_ALIVE_MS, type Words } from '../driver.js';
import { openTcp, reset } from '../socket.js';
import type { Client, ClientOptions } from './client.js';

export interface Original {
  readonly client: Client;
  /** They replace the client's options. */
  readonly overrides?: ClientOptions;
}

export class Copy implements Connection {
  readonly #ready: Promise<Client>;
  #client?: Client;
  #socket?: Socket;
  #open = 0;
  #isClosed = false;

  constructor(original: Original | Promise<Original>) {
    this.#ready = Promise.resolve(original).then((found) => this.#connect(found));
    this.#ready.catch(() => this.close());
  }

  async send(words: Words): Promise<unknown> {
    this.#open++;
    try {
      const client = await this.#ready;
      this.#checkOpen();
      return await client.sendCommand(argsOf(words), client._commandOptions);
    } finally {
      this.#open--;
    }
  }

  isConnecting(): boolean {
    return !this.#client?.isReady;
  }

  isClosed(): boolean {
    return this.#isClosed || this.#socket?.destroyed === true;
  }

  close(): void {
    this.#isClosed = true;
    if (this.#open > 0) reset(this.#socket);
    if (this.#client?.isOpen) this.#client.destroy();
    // node-redis leaves a socket open that is still connecting.
    this.#socket?.destroy();
  }

  #checkOpen(): void {
    if (this.#isClosed) throw new Error('the connection is closed');
  }

  async #connect({ client: original, overrides }: Original): Promise<Client> {
    this.#checkOpen();
    const { socket, commandOptions } = { ...original.options, ...overrides };
    const client = original.duplicate({
      ...overrides,
      // The URL has been read into the other options, and would replace them again.
      url: undefined,
      commandOptions: { typeMapping: commandOptions?.typeMapping, timeout: undefined },
      clientSideCache: undefined,
      pingInterval: undefined,
      socket: {
        ...socket,
        ...this.#optionsThatShowSocket(socket),
        connectTimeout: 0,
        socketTimeout: undefined,
        reconnectStrategy: false,
        keepAlive: true,
        keepAliveInitialDelay: KEEP_ALIVE_MS,
      },
    });
    this.#client = client;
    client.on('error', ignore); // The command fails, too.
    client.unref();
    await client.connect();
    if (!this.#socket) warnOfDriver('node-redis', 'socket', 'a request that has timed out may run much later');
    return client;
  }

  /** node-redis hides its socket, but passes these options on to Node.js. */
  #optionsThatShowSocket(options: ClientOptions['socket']): object {
    if (options?.tls) {
      this.#socket = openTcp(options);
      return { socket: this.#socket };
    }
    const keep = (socket: Socket) => {
      this.#socket = socket;
      if (this.#isClosed) socket.destroy();
    };
    return {
      construct(this: Socket, done: () => void) {
        done();
        keep(this);
      },
    };
  }
}
