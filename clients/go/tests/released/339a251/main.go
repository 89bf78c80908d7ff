// A program that relies on what release 1.3.0 promised. Its argument is the address of a server.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"

	"lockfence.invalid/lockfence"
)

func main() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	locks, err := lockfence.New(client)
	if err != nil {
		log.Fatal(err)
	}
	if err := client.Set(ctx, "data", "no lock", 0).Err(); err != nil {
		log.Fatal(err)
	}
	_, err = locks.Acquire(ctx, "data")
	if !redis.HasErrorPrefix(err, "WRONGTYPE") || !strings.Contains(err.Error(), "another name") {
		log.Fatal("expected the server's error with a remedy, got: ", err)
	}
	fmt.Println("done")
}
