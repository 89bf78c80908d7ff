// An application that follows the NestJS advice in clients/node/README.md, except for the mistake that it is given.
import { EventEmitter, once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { Controller, Get, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Lockfence } from 'lockfence';
import { createClient } from 'redis';

const [url = '', name = '', mistake] = process.argv.slice(2);
const redis = await createClient({ url }).on('error', console.error).connect();
const locks = new Lockfence(redis, { ttl: 600_000 });
const shutdown = new EventEmitter();

@Controller()
class Jobs {
  private readonly pending = new Set<Promise<void>>();

  @Get()
  async run() {
    const job = locks.using(name, async (lock) => {
      console.log('working');
      // The work outlasts a shutdown that does not wait for it.
      await once(shutdown, 'begun');
      await sleep(500);
      await lock.write(`{${name}}:state`, 'done');
    });
    if (mistake !== 'untracked') this.pending.add(job);
    await job.finally(() => this.pending.delete(job));
  }

  async onModuleDestroy() {
    if (mistake === 'early-close') await redis.close();
    shutdown.emit('begun');
  }

  async onApplicationShutdown() {
    await Promise.allSettled(this.pending);
    if (mistake !== 'early-close') await redis.close();
  }
}

@Module({ controllers: [Jobs] })
class App {}

const app = await NestFactory.create(App, { logger: ['error'] });
if (mistake !== 'no-hooks') app.enableShutdownHooks();
await app.listen(0, '127.0.0.1');
console.log(app.getHttpServer().address().port);
