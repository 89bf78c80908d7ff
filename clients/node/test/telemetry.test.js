// The README's example for OpenTelemetry, with the real SDK.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { context, metrics, SpanStatusCode, trace } from '@opentelemetry/api';
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from '@opentelemetry/sdk-metrics';
import { BasicTracerProvider, InMemorySpanExporter, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-base';
import { Lockfence, LockHeld, NoQuorum } from 'lockfence';
import { defer, nodeRedis, serve } from './helpers.js';

function startSdk(t) {
  const spans = new InMemorySpanExporter();
  const measurements = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE);
  const tracers = new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(spans)] });
  const meters = new MeterProvider({ readers: [new PeriodicExportingMetricReader({ exporter: measurements })] });
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  trace.setGlobalTracerProvider(tracers);
  metrics.setGlobalMeterProvider(meters);
  defer(t, () => Promise.all([tracers.shutdown(), meters.shutdown()]));
  return async () => {
    await Promise.all([tracers.forceFlush(), meters.forceFlush()]);
    return { spans: spans.getFinishedSpans(), histogram: measurements.getMetrics().at(-1).scopeMetrics[0].metrics[0] };
  };
}

/** Runs the example with the quick start's variables, and resolves to its `Lockfence`. */
async function runExample(redis) {
  const readme = readFileSync(new URL('../README.md', import.meta.url), 'utf8');
  const [, example] = /## Traces and metrics.*?```js\n(.*?)```/s.exec(readme);
  Object.assign(globalThis, { Lockfence, redis, sleep });
  // A module in a data URL cannot find a package by its name.
  const program = example.replace('@opentelemetry/api', import.meta.resolve('@opentelemetry/api'));
  return (await import(`data:text/javascript,${encodeURIComponent(`${program}export { observed };`)}`)).observed;
}

const msOf = ([seconds, nanoseconds]) => seconds * 1000 + nanoseconds / 1e6;

test("the README's observer shows a wait behind a local waiter under its request's span", async (t) => {
  const server = await serve(t);
  const collect = startSdk(t);
  const locks = await runExample(await nodeRedis.single(t, server));
  const request = (name) =>
    trace.getTracer('test').startActiveSpan(name, (span) => locks.using('lock:{order:7}', () => span.end()));

  await server.run('LOCK.ACQUIRE lock:{order:7} other 600000');
  const requests = [request('first'), request('second')];
  const queuedAt = performance.now();
  await assert.rejects(locks.acquire('lock:{order:7}', { wait: 50 }), LockHeld);
  const waited = performance.now() - queuedAt;
  await Promise.all([server.run('LOCK.RELEASE lock:{order:7} other'), ...requests]);
  await server.run('SET data 1');
  await assert.rejects(locks.acquire('data'), NoQuorum);

  const { spans, histogram } = await collect();
  const { spanId } = spans.find(({ name }) => name === 'second').spanContext();
  const children = spans.filter(({ parentSpanContext }) => parentSpanContext?.spanId === spanId);
  assert.deepEqual(
    children.map(({ name, attributes }) => [name, attributes.outcome]),
    [['lock wait', 'granted']],
  );
  assert(msOf(children[0].duration) >= Math.floor(waited));
  const errors = spans.filter(({ status }) => status.code === SpanStatusCode.ERROR);
  assert.deepEqual(
    errors.map(({ attributes }) => attributes.outcome),
    ['failed'],
  );

  assert.deepEqual([histogram.descriptor.name, histogram.descriptor.unit], ['lock.duration', 's']);
  assert.deepEqual(
    histogram.dataPoints.map(({ attributes, value }) => [attributes, value.count]),
    [
      [{ phase: 'wait', outcome: 'granted', kind: 'acct' }, 1],
      [{ phase: 'hold', outcome: 'released', kind: 'acct' }, 1],
      [{ phase: 'wait', outcome: 'held', kind: 'order' }, 1],
      [{ phase: 'wait', outcome: 'granted', kind: 'order' }, 2],
      [{ phase: 'hold', outcome: 'released', kind: 'order' }, 2],
      [{ phase: 'wait', outcome: 'failed', kind: 'other' }, 1],
    ],
  );
  const { sum, buckets } = histogram.dataPoints[1].value;
  assert(sum > 0.09 && sum < 90 && buckets.boundaries[0] === 0.001);
});
