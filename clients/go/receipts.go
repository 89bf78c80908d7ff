package lockfence

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/redis/go-redis/v9"
)

const (
	slotCount = 1 << 14
	// sparesPerPrimary is above one, because a spare key's slot may be moving too.
	sparesPerPrimary = 3
)

var errNotOK = errors.New("CONFIRM was not answered with OK")

// confirm waits until the replicas have a transaction. A script cannot wait, so it returns a receipt if the server wants that.
func (g guard) confirm(ctx context.Context, first *renewal, receipt any) error {
	ctx = context.WithoutCancel(ctx)
	confirmBy := func(key string) error {
		reply, err := g.server.ask(ctx, "FENCE.CHECK", key, first.token, "CONFIRM", receipt).Result()
		if err == nil && reply != "OK" {
			return errNotOK
		}
		return err
	}
	err := confirmBy(g.keyOf(first))
	if g.server.cluster != nil && leadsElsewhere(err) {
		// A key only routes the request, and only the receipt's primary accepts it.
		for spare := range spareKeys(ctx, g.server.cluster.client, g.keyOf(first)) {
			if err = confirmBy(spare); !leadsElsewhere(err) {
				break
			}
		}
	}
	if err != nil {
		// Not wrapped: a refusal of the confirmation says nothing about the transaction.
		return fmt.Errorf("%w: the transaction may or may not have run, because the replicas did not confirm it: %v", ErrUnavailable, err)
	}
	return nil
}

// leadsElsewhere reports whether a confirmation has failed because its key does not lead to the receipt's primary.
func leadsElsewhere(err error) bool {
	code, rest := errorReply(err)
	return code == "MOVED" || code == "ASK" || strings.HasPrefix(rest, "this receipt is from another")
}

// spareKeys yields a few keys of each primary. They resemble key, so that the user's permissions are likely to cover them.
func spareKeys(ctx context.Context, client *redis.ClusterClient, key string) iter.Seq[string] {
	return func(yield func(string) bool) {
		// ForEachMaster reads the slots again, and unlike ReloadState it waits for them.
		_ = client.ForEachMaster(ctx, func(context.Context, *redis.Client) error { return nil })
		end, found := endOfHashedPart(key), map[*redis.Client]int{}
		for number := range slotCount {
			// Fourteen binary digits reach each slot once.
			spare := fmt.Sprintf("%s%014b%s", key[:end], number, key[end:])
			primary, err := client.MasterForKey(ctx, spare)
			if err != nil {
				return
			}
			if found[primary]++; found[primary] <= sparesPerPrimary && !yield(spare) {
				return
			}
		}
	}
}

// endOfHashedPart returns where the part in braces ends, or else the key.
func endOfHashedPart(key string) int {
	before, rest, _ := strings.Cut(key, "{")
	if length := strings.Index(rest, "}"); length > 0 {
		return len(before) + 1 + length
	}
	return len(key)
}
