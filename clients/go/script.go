package lockfence

import (
	"cmp"
	"context"
	"crypto/sha1"
	_ "embed"
	"fmt"
	"regexp"
	"strconv"
)

//go:embed transaction.lua
var script string

var scriptHash = fmt.Sprintf("%x", sha1.Sum([]byte(script)))

// usualWords is room for a call with a few commands.
const usualWords = 16

// callMode runs one command under fences, and gives it the reply that FENCE.CALL would.
const callMode = "fence:call"

// scriptCall is one call of transaction.lua. docs/internals/protocol.md describes its modes.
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
	if err != nil {
		return nil, err
	}
	if count := len(call.commands); len(replies) > count {
		if err := g.confirm(ctx, members[0], replies[count]); err != nil {
			return nil, err
		}
		replies = replies[:count]
	}
	for i, reply := range replies {
		if call.mode == callMode {
			reply = ownForm(reply)
		}
		replies[i] = exact(call.commands[i], reply)
	}
	return replies, nil
}

// ownForm picks the reply of a call. The one for RESP2 may be followed by that for RESP3, and by a sample that shows the
// connection's protocol.
func ownForm(reply any) any {
	forms, _ := reply.([]any)
	if len(forms) == 0 {
		return reply
	}
	if len(forms) == 3 {
		switch forms[2].(type) {
		case map[any]any, float64:
			return forms[1]
		}
	}
	return forms[0]
}

var counter = regexp.MustCompile(`(?i)^((IN|DE)CR(BY)?|HINCRBY)$`)

// exact restores a counter of 2^53 or more, which the script returns as digits.
func exact(command []any, reply any) any {
	digits, _ := reply.(string)
	if len(digits) >= len("9007199254740992") && counter.MatchString(fmt.Sprintf("%s", command[0])) {
		if number, err := strconv.ParseInt(digits, 10, 64); err == nil {
			return number
		}
	}
	return reply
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
