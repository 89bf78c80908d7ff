package main

import (
	"testing"

	"github.com/anishathalye/porcupine"
)

func lock(kind string, token int64) operation { return operation{Kind: kind, Token: token} }

func data(kind string, token, value, length int64) operation {
	return operation{Kind: kind, Token: token, Value: &value, Length: length}
}

func oneAfterTheOther(history ...operation) []operation {
	for i := range history {
		history[i].Call, history[i].Return = int64(2*i), int64(2*i+1)
	}
	return history
}

func expect(t *testing.T, want porcupine.CheckResult, histories map[string][]operation) {
	t.Helper()
	for name, history := range histories {
		if got, _ := check(history); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

func TestCorrectHistoriesPass(t *testing.T) {
	slowReply := oneAfterTheOther(data("write", 1, 7, 0), lock("advance", 2), data("append", 2, 7, 1))
	slowReply[0].Return = 100
	expect(t, porcupine.Ok, map[string][]operation{
		"two turns": oneAfterTheOther(
			lock("acquire", 1), lock("advance", 1), data("write", 1, 7, 0), lock("hold", 1),
			lock("acquire", 2), lock("advance", 2), data("append", 2, 7, 1), data("read", 0, 7, 1),
		),
		"a write before the next holder reaches the fence": oneAfterTheOther(lock("acquire", 2), data("write", 1, 7, 0)),
		"a write whose reply is slow":                      slowReply,
	})
}

func TestALongQueueIsCheckedInTime(t *testing.T) {
	const waiters = 40
	var history []operation
	for token := int64(1); token <= waiters; token++ {
		granted := 100 + 10*token
		history = append(history,
			operation{Kind: "acquire", Token: token, Call: waiters - token, Return: granted},
			operation{Kind: "hold", Token: token, Call: granted + 1, Return: granted + 2},
		)
	}
	expect(t, porcupine.Ok, map[string][]operation{"a long queue": history})
}

func TestEachBrokenPromiseFails(t *testing.T) {
	expect(t, porcupine.Illegal, map[string][]operation{
		"a repeated token":    oneAfterTheOther(lock("acquire", 1), lock("acquire", 1)),
		"a falling token":     oneAfterTheOther(lock("acquire", 2), lock("acquire", 1)),
		"two holders":         oneAfterTheOther(lock("acquire", 1), lock("acquire", 2), lock("hold", 1)),
		"a fence that falls":  oneAfterTheOther(lock("advance", 2), lock("advance", 1)),
		"a stale write":       oneAfterTheOther(lock("advance", 2), data("write", 1, 7, 0)),
		"a stale transaction": oneAfterTheOther(lock("advance", 2), data("append", 1, 0, 1)),
		"a lost write":        oneAfterTheOther(data("write", 1, 7, 0), data("append", 1, 0, 1)),
		"a lost transaction":  oneAfterTheOther(data("append", 1, 0, 1), data("read", 0, 0, 0)),
		"a double run":        oneAfterTheOther(data("append", 1, 0, 1), data("append", 1, 0, 3)),
	})
}
