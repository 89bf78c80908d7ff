package lockfence

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	searchInterval = 250 * time.Millisecond
	// searchTime is how long a search lasts after the latest request that failed or was overdue.
	searchTime = 5 * time.Second
	// nodePatience is how much longer than usual a search waits for one node.
	nodePatience = time.Second
)

var errReplaced = errors.New("the lock has a new primary, and the former one is silent")

// cluster follows a lock to its new primary. Alone, go-redis dials a silent address for 25 s: for a request, and again for
// each such address that it asks for the slots.
type cluster struct {
	client        *redis.ClusterClient
	searched      atomic.Pointer[time.Time]
	adoptingOlder sync.Once
	surveying     sync.Once
}

func newCluster(client *redis.ClusterClient) *cluster {
	c := &cluster{client: client}
	client.OnNewNode(func(node *redis.Client) { c.adopt(node) })
	return c
}

func (c *cluster) adopt(node *redis.Client) *pool {
	addHook := func() { node.AddHook(&nodeHook{cluster: c, node: node}) }
	p := sharedBy(node, func(node *redis.Client) *pool {
		addHook() // first, because pipelines need the pool's hook to be the innermost
		p := newPool(node)
		p.nodeHookOnce.Do(func() {})
		return p
	})
	p.nodeHookOnce.Do(addHook) // for a node that the application has passed to New
	return p
}

// adoptOlderNodes adopts the nodes that OnNewNode misses. New calls it, because before 9.22 go-redis's AddHook races with a
// node's commands. A later go-redis may hide its nodes from nodesOf, but then poolOf can safely adopt them.
func (c *cluster) adoptOlderNodes() {
	for _, node := range nodesOf(c.client) {
		c.adopt(node)
	}
}

// nodesOf needs an unexported field, because the public ForEachShard sends a request, and New must not.
func nodesOf(client any) (nodes []*redis.Client) {
	defer func() { _ = recover() }() // reflect panics if a name or a type has changed
	for _, node := range unexportedField(client, "nodes").MethodByName("All").Call(nil)[0].Seq2() {
		nodes = append(nodes, node.Elem().FieldByName("Client").Interface().(*redis.Client))
	}
	return nodes
}

func (c *cluster) poolOf(ctx context.Context, name string) (*pool, error) {
	node, err := c.client.MasterForKey(ctx, name)
	if err != nil {
		return nil, err
	}
	p := c.adopt(node)
	// A redirected request must also find the older connections of the other nodes reset.
	c.surveying.Do(func() {
		go c.client.ForEachShard(context.WithoutCancel(ctx), func(_ context.Context, node *redis.Client) error {
			c.adopt(node)
			return nil
		})
	})
	return p, nil
}

// process stops waiting for a connection once the lock has another primary. Cancelling interrupts nothing else in go-redis.
func (c *cluster) process(ctx context.Context, name string, command redis.Cmder) error {
	asked, _ := c.client.MasterForKey(ctx, name) // Process reports the failure
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer time.AfterFunc(overdue, func() {
		for ; ctx.Err() == nil; sleep(ctx, searchInterval) {
			c.search(ctx)
			if primary, err := c.client.MasterForKey(ctx, name); err == nil && primary != asked {
				cancel(errReplaced)
			}
		}
	}).Stop()
	err := c.client.Process(ctx, command)
	if errors.Is(err, context.Canceled) && context.Cause(ctx) == errReplaced {
		return errReplaced
	}
	return err
}

// search makes go-redis ask the nodes for the slots, in the background. Otherwise it may take a minute to do so.
func (c *cluster) search(ctx context.Context) {
	now := time.Now()
	c.searched.Store(&now)
	c.client.ReloadState(ctx)
}

func (c *cluster) isSearching() bool {
	searched := c.searched.Load()
	return searched != nil && time.Since(*searched) < searchTime
}

// nodeHook lets a search go on to the next node if this one is silent, and keeps checks away from replicas.
type nodeHook struct {
	cluster *cluster
	node    *redis.Client
	usual   atomic.Int64 // how long the latest answer took, also if it came too late
}

func (*nodeHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (*nodeHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (h *nodeHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		switch command := command.(type) {
		case *redis.ClusterSlotsCmd:
			return askForSlots(ctx, h, command, next)
		case *redis.ClusterShardsCmd:
			return askForSlots(ctx, h, command, next)
		case *unrepeated:
			if primary := h.primaryInstead(ctx, command.Cmd); primary != nil {
				return primary.Process(ctx, command)
			}
		}
		return next(ctx, command)
	}
}

// primaryInstead returns nil unless go-redis has sent FENCE.CHECK to a replica, which cannot confirm a transaction.
func (h *nodeHook) primaryInstead(ctx context.Context, command *redis.Cmd) *redis.Client {
	client := h.cluster.client
	if !client.Options().ReadOnly || command.Name() != "fence.check" {
		return nil
	}
	primary, err := client.MasterForKey(ctx, fmt.Sprint(command.Args()[1]))
	if err != nil || primary == h.node {
		return nil
	}
	return primary
}

type slotsCommand[Slots any] interface {
	redis.Cmder
	Val() Slots
	SetVal(Slots)
}

func askForSlots[Slots any](ctx context.Context, h *nodeHook, command slotsCommand[Slots], next redis.ProcessHook) error {
	clone := command.Clone().(slotsCommand[Slots]) // a late answer must not change the caller's command
	asking := spawn(func() error {
		sent := time.Now()
		err := next(ctx, clone)
		if err == nil {
			h.usual.Store(int64(time.Since(sent)))
		}
		return err
	})
	for !asking.awaitFor(nodePatience + time.Duration(h.usual.Load())) {
		if h.cluster.isSearching() {
			return fmt.Errorf("lockfence: this node is silent, and a lock needs the slots: %w", os.ErrDeadlineExceeded)
		}
	}
	command.SetVal(clone.Val())
	return asking.err
}
