package lockfence

import (
	"cmp"
	"context"
	"crypto/sha1"
	_ "embed"
	"fmt"
)

//go:embed transaction.lua
var script string

var scriptHash = fmt.Sprintf("%x", sha1.Sum([]byte(script)))

// usualWords is room for a call with a few commands.
const usualWords = 16

// scriptCall is one call of transaction.lua. docs/internals/libraries.md describes its modes.
type scriptCall struct {
	mode         string
	option       any // nil for none
	dataKeys     []any
	commands     [][]any
	isRepeatable bool
}

func (c scriptCall) declaring(dataKeys ...any) scriptCall {
	c.dataKeys, c.option = dataKeys, len(dataKeys)
	return c
}

// commit runs the script, and returns the commands' replies once the replicas have them.
func (g guard) commit(ctx context.Context, members []*renewal, call scriptCall) ([]any, error) {
	replies, err := g.runScript(ctx, members, call)
	count := len(call.commands)
	if len(replies) <= count {
		return replies, err
	}
	if err := g.confirm(ctx, members[0], replies[count]); err != nil {
		return nil, err
	}
	return replies[:count], nil
}

// runScript lets the script check the tokens of these members of the hold.
func (g guard) runScript(ctx context.Context, members []*renewal, call scriptCall) ([]any, error) {
	words := append(make([]any, 0, usualWords), "EVALSHA", scriptHash, len(call.dataKeys)+len(members))
	words = append(words, call.dataKeys...)
	for _, r := range members {
		words = append(words, g.keyOf(r))
	}
	words = append(words, call.mode, cmp.Or[any](call.option, ""))
	for _, r := range members {
		words = append(words, r.token)
	}
	for _, command := range call.commands {
		words = append(append(words, len(command)), command...)
	}
	r := request{words: words, isScript: true, isRepeatable: call.isRepeatable}
	reply := g.send(ctx, members[0], r)
	if code, _ := errorReply(reply.Err()); code == "NOSCRIPT" {
		r.words[0], r.words[1] = "EVAL", script
		reply = g.send(ctx, members[0], r)
	}
	return reply.Slice()
}
