// A worker that passes a server's bytes on late. Unlike a proxy in the test's own thread, it never stalls with the test.
import { connect, createServer } from 'node:net';
import { parentPort, workerData } from 'node:worker_threads';

const { host, port, delay } = workerData;
const listener = createServer({ noDelay: true }, (client) => {
  const upstream = connect({ host, port, noDelay: true });
  client.on('error', () => upstream.destroy()).pipe(upstream);
  upstream.on('error', () => client.destroy()).on('data', (bytes) => setTimeout(() => client.write(bytes), delay));
});
listener.listen(0, host, () => parentPort.postMessage(listener.address().port));
