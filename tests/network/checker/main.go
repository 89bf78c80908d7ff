// Checker decides whether a history is that of a fenced mutex.
//
//	checker history.json picture.html
//
// It prints Ok, Illegal, or Unknown if the search takes too long. Unless the history is Ok, the picture
// shows how far it can be explained.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/anishathalye/porcupine"
)

func read(path string) ([]operation, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var history []operation
	if err := json.Unmarshal(text, &history); err != nil {
		return nil, err
	}
	for _, op := range history {
		if err := op.validate(); err != nil {
			return nil, err
		}
	}
	return history, nil
}

func run(arguments []string) error {
	if len(arguments) != 2 {
		return errors.New("usage: checker history.json picture.html")
	}
	history, err := read(arguments[0])
	if err != nil {
		return err
	}
	result, info := check(history)
	fmt.Println(result)
	if result == porcupine.Ok {
		return nil
	}
	return porcupine.VisualizePath(fencedMutex, info, arguments[1])
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "checker:", err)
		os.Exit(2)
	}
}
