// A proxy that answers some commands with errors that a healthy server does not give.
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { defer, host } from './helpers.js';

const bulk = (text) => `$${text.length}\r\n${text}\r\n`;
const encoded = (...words) => `*${words.length}\r\n${words.map(bulk).join('')}`;

const UNCONFIRMED = '-UNCONFIRMED the replicas have not confirmed this command in time\r\n';
/** ECHO puts these around a reply that is to be replaced. */
const [BEGIN, END] = ['<unconfirmed>', '</unconfirmed>'];
/** A server does not wait for replicas before it refuses a lock. */
const REFUSAL = /^(_|\$-1|\*-1)\r\n|granted\r\n:0/;

/** Splits a server's output into what the client gets now, and the start of a marked reply that is incomplete. */
function withUnconfirmed(text) {
  const [first, ...marked] = text.split(bulk(BEGIN));
  let ready = first;
  for (const part of marked) {
    const [reply, rest] = part.split(bulk(END));
    if (rest === undefined) return [ready, bulk(BEGIN) + part];
    ready += (REFUSAL.test(reply) ? reply : UNCONFIRMED) + rest;
  }
  return [ready, ''];
}

/** The first command in `text`, if all of it has arrived. No word may contain a line break. */
function firstCommand(text) {
  const lines = text.split('\r\n');
  const length = 1 + 2 * Number(lines[0].slice(1));
  if (lines.length <= length) return undefined;
  const words = lines.slice(1, length).filter((_, at) => at % 2 === 1);
  return { line: words.join(' '), bytes: encoded(...words) };
}

/**
 * `commands` lists what clients have sent.
 * If `refuse` is set and returns an error for a command, the command gets that reply and does not run.
 * If `unconfirm` is set and returns true for a command, the command runs, and its result becomes UNCONFIRMED.
 */
export async function startFaultyProxy(t, server) {
  const proxy = { commands: [] };

  function forwarded({ line, bytes }) {
    proxy.commands.push(line);
    const error = proxy.refuse?.(line);
    if (error) return encoded('EVAL', 'return redis.error_reply(ARGV[1])', '0', error);
    return proxy.unconfirm?.(line) ? encoded('ECHO', BEGIN) + bytes + encoded('ECHO', END) : bytes;
  }

  const listener = createServer({ noDelay: true }, (client) => {
    const upstream = connect({ host, port: server.port, noDelay: true });
    let requests = '';
    client.setEncoding('latin1').on('data', (text) => {
      requests += text;
      for (let command = firstCommand(requests); command; command = firstCommand(requests)) {
        requests = requests.slice(command.bytes.length);
        upstream.write(forwarded(command), 'latin1');
      }
    });
    let incomplete = '';
    upstream.setEncoding('latin1').on('data', (text) => {
      const [ready, rest] = withUnconfirmed(incomplete + text);
      incomplete = rest;
      client.write(ready, 'latin1');
    });
    client.on('error', () => {}).on('close', () => upstream.end());
    upstream.on('error', () => {}).on('close', () => client.destroy());
    defer(t, () => upstream.destroy());
  });
  await once(listener.listen(0, host), 'listening');
  defer(t, () => listener.close());
  return Object.assign(proxy, { port: listener.address().port });
}
