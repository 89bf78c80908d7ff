package main

import "fmt"

// An operation is a request that took effect, at some moment from Call to Return.
type operation struct {
	Client int    `json:"client"`
	Kind   string `json:"kind"`
	Call   int64  `json:"call"`
	Return int64  `json:"return"`
	Token  int64  `json:"token"`
	// Value is what was written to the register or read from it. It is nil if the reply was lost.
	Value *int64 `json:"value"`
	// Length is that of the log after the operation.
	Length int64 `json:"length"`
}

// A state is a lock, its fence, and the data behind the fence: a register and a log.
//
// A lease can end at any moment, so the state needs no release. Two holders show as a client that
// still holds the lock after a later grant.
type state struct {
	granted, fence   int64
	register, length int64
}

// rules says for each kind of operation whether it is possible in a state, and what it changes.
var rules = map[string]func(*state, operation) bool{
	"acquire": func(s *state, op operation) bool { return op.Token > s.granted && raise(&s.granted, op.Token) },
	"hold":    func(s *state, op operation) bool { return raise(&s.granted, op.Token) },
	"advance": func(s *state, op operation) bool { return raise(&s.fence, op.Token) },
	"write": func(s *state, op operation) bool {
		s.register = *op.Value
		return raise(&s.fence, op.Token)
	},
	"append": func(s *state, op operation) bool {
		s.length++
		return raise(&s.fence, op.Token) && s.shows(op)
	},
	"read": func(s *state, op operation) bool { return s.shows(op) },
}

// raise fails for a stale token.
func raise(highest *int64, token int64) bool {
	if token < *highest {
		return false
	}
	*highest = token
	return true
}

func (s *state) shows(op operation) bool {
	return op.Length == s.length && (op.Value == nil || *op.Value == s.register)
}

func (op operation) validate() error {
	if rules[op.Kind] == nil || op.Return < op.Call || op.Kind == "write" && op.Value == nil {
		return fmt.Errorf("malformed operation: %+v", op)
	}
	return nil
}

func (op operation) describe() string {
	text := fmt.Sprintf("%s, token %d", op.Kind, op.Token)
	if op.Value != nil {
		text += fmt.Sprintf(", value %d", *op.Value)
	}
	if op.Length != 0 {
		text += fmt.Sprintf(", length %d", op.Length)
	}
	return text
}

func (s state) describe() string { return fmt.Sprintf("%+v", s) }
