// Drives go-redis or rueidis. drivers.py describes the arguments and the commands.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"
)

type commands map[string]func(words []string) (any, error)

var (
	ctx              = context.Background()
	password, script = os.Getenv("PASSWORD"), os.Getenv("SCRIPT")
	sentinel         = os.Args[2] == "sentinel"
	seeds            = []string{net.JoinHostPort(os.Args[3], os.Args[4])}
	timeout, _       = time.ParseDuration(os.Args[5] + "s")
	refresh, _       = time.ParseDuration(os.Args[6] + "s")
)

var messages = make(chan string, 1000)

func takeMessages([]string) (any, error) {
	var all []string
	for len(messages) > 0 {
		all = append(all, <-messages)
	}
	return all, nil
}

func tlsConfig() *tls.Config {
	if os.Getenv("TLS") == "" {
		return nil
	}
	return &tls.Config{}
}

func main() {
	client, err := map[string]func() (commands, error){"go-redis": goRedis, "rueidis": rueidisCommands}[os.Args[1]]()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("connected")
	plain := strings.NewReplacer("[", "", "]", "", "<nil>", "none", "\n", " ")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		value, err := client[words[0]](words[1:])
		if err != nil {
			value = "! " + err.Error()
		}
		fmt.Println(plain.Replace(fmt.Sprint(value)))
	}
}
