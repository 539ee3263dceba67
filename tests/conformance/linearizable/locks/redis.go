package main

import (
	"bufio"
	"fmt"
	"net"
	"time"
)

// The usual lock of Redis, with a counter for its tokens. The first line makes a replica refuse the script.
const (
	claimScript = `#!lua
		redis.call("set", KEYS[1], ARGV[1], "nx")
		return redis.call("get", KEYS[1]) == ARGV[1] and redis.call("incr", KEYS[2]) or 0`
	releaseScript = `#!lua
		return redis.call("get", KEYS[1]) == ARGV[1] and redis.call("del", KEYS[1]) or 0`
)

type redisUser struct {
	number     int64
	nodes      []string
	connection net.Conn
	replies    *bufio.Reader
}

func (u *redisUser) claim(name string) int64      { return u.eval(claimScript, name) }
func (u *redisUser) release(name string, _ int64) { u.eval(releaseScript, name) }

// Runs a script on the server that is the primary now.
func (u *redisUser) eval(script, name string) (reply int64) {
	for ; ; u.nodes = append(u.nodes[1:], u.nodes[0]) {
		if u.connection == nil {
			connection, err := net.DialTimeout("tcp", u.nodes[0], patience)
			if err != nil {
				continue
			}
			u.connection, u.replies = connection, bufio.NewReader(connection)
		}
		u.connection.SetDeadline(time.Now().Add(patience))
		fmt.Fprintf(u.connection, "EVAL %q 2 %s %[2]s-token %d\r\n", script, name, u.number)
		line, _ := u.replies.ReadString('\n')
		if _, err := fmt.Sscanf(line, ":%d\r\n", &reply); err == nil {
			return reply
		}
		u.connection.Close()
		u.connection = nil
	}
}
