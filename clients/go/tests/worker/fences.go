package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"lockfence.invalid/lockfence"
)

var (
	dataMutex   sync.Mutex
	dataServers = map[string]*lockfence.Lockfence{}
)

func (w *worker) dataServer(given arguments) (data *lockfence.Lockfence, err error) {
	servers := given.Servers
	if given.Port != 0 {
		servers = []string{fmt.Sprint(given.Port)}
	}
	if len(servers) == 0 {
		return w.locks, nil
	}
	dataMutex.Lock()
	defer dataMutex.Unlock()
	key := fmt.Sprint(servers)
	if dataServers[key] == nil {
		dataServers[key], err = lockfence.New(connect(cmp.Or(given.Topology, "single"), servers))
	}
	return dataServers[key], err
}

func (w *worker) fence(ctx context.Context, of held, given arguments) (caller, error) {
	data, err := w.dataServer(given)
	if err != nil {
		return nil, err
	}
	var options []lockfence.FenceOption
	if given.Expiry != nil {
		options = append(options, lockfence.FenceExpiry(duration(given.Expiry)))
	}
	if group, ok := of.(*lockfence.Group); ok {
		return group.Fence(ctx, data, options...)
	}
	return of.(*lockfence.Lock).Fence(ctx, data, options...)
}

func (w *worker) write(ctx context.Context, given arguments) (any, error) {
	command, expiry := []any{"SET", given.Key, given.Value}, time.Duration(0)
	if given.Expiry != nil {
		expiry = duration(given.Expiry)
		command = append(command, "PX", expiry.Milliseconds())
	}
	if through, ok := w.writer.(caller); ok {
		return nil, through.Write(ctx, given.Key, given.Value, expiry)
	}
	return w.writer.Transaction(ctx, command)
}

func (w *worker) detach(ctx context.Context, given arguments) (string, error) {
	lock := w.held.(*lockfence.Lock)
	if given.TTL == nil {
		return lock.Detach(ctx)
	}
	// This worker is also built with the previous release's library, which may lack the method.
	detacher, ok := any(lock).(interface {
		DetachFor(context.Context, time.Duration) (string, error)
	})
	if !ok {
		return "", errors.New("this library cannot detach a lock for a given time")
	}
	return detacher.DetachFor(ctx, duration(given.TTL))
}

func (w *worker) resume(ctx context.Context, text string) (int64, error) {
	lock, err := w.locks.Resume(ctx, text)
	if err != nil {
		return 0, err
	}
	w.held, w.writer = lock, lock
	return lock.Token(), nil
}
