package main

import (
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// The operations at the lock can only happen in the order of their tokens, and so can those at the
// fence. Unless the search knows that, it tries each subset of the waiters as the next holders.
const (
	atLock = iota
	atFence
	places
)

func (op operation) place() int {
	if op.Kind == "acquire" || op.Kind == "hold" {
		return atLock
	}
	return atFence
}

// A move is an operation, and how many at its place have lower tokens.
type move struct {
	operation
	predecessors int
}

// A position is a state, and how many operations have led to it.
type position struct {
	state
	done [places]int
}

var fencedMutex = porcupine.Model{
	Init: func() any { return position{} },
	Step: func(before, input, _ any) (bool, any) {
		next, op := before.(position), input.(move)
		possible := next.done[op.place()] >= op.predecessors && rules[op.Kind](&next.state, op.operation)
		next.done[op.place()]++
		return possible, next
	},
	DescribeOperation: func(input, _ any) string { return input.(move).describe() },
	DescribeState:     func(at any) string { return at.(position).describe() },
}

func check(history []operation) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	var tokens [places][]int64
	for _, op := range history {
		if op.Kind != "read" {
			tokens[op.place()] = append(tokens[op.place()], op.Token)
		}
	}
	for _, list := range tokens {
		slices.Sort(list)
	}
	moves := make([]porcupine.Operation, len(history))
	for i, op := range history {
		predecessors, _ := slices.BinarySearch(tokens[op.place()], op.Token)
		moves[i] = porcupine.Operation{ClientId: op.Client, Input: move{op, predecessors}, Call: op.Call, Return: op.Return}
	}
	return porcupine.CheckOperationsVerbose(fencedMutex, moves, time.Minute)
}
