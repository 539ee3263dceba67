// Answers each key on standard input with its value, read through the cache of rueidis with its defaults.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"github.com/redis/rueidis"
)

func main() {
	client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{net.JoinHostPort(os.Args[1], os.Args[2])}})
	if err != nil {
		log.Fatal(err)
	}
	for keys := bufio.NewScanner(os.Stdin); keys.Scan(); {
		value, err := client.DoCache(context.Background(), client.B().Get().Key(keys.Text()).Cache(), time.Hour).ToString()
		if rueidis.IsRedisNil(err) {
			value = "none"
		} else if err != nil {
			value = "error"
		}
		fmt.Println(value)
	}
}
