package main

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/anishathalye/porcupine"
)

const (
	members = 3
	// The most keys in a group.
	groupSize = 8
	null      = "nil"
	noSuchKey = "-ERR no such key"
)

type command struct {
	name       string
	words      []string // as sent
	key, other int      // places in the group; the same if it has one key
	member     int      // a field or member
	value      int      // of a string; each is used once
	element    string   // of a list
	constant   string   // the reply, if the command is about ballast
}

type outcome string

const (
	answered outcome = "answered"
	refused  outcome = "refused" // nothing was done
	unknown  outcome = "unknown" // all of it may have been done, or may yet be
)

// Commands that take effect at one moment.
type operation struct {
	way      way
	commands []command
	watched  string // what the counter held after WATCH
	outcome  outcome
	replies  []string // for each command its words, joined by spaces
}

func (o operation) String() string {
	var commands [][]string
	for _, c := range o.commands {
		commands = append(commands, c.words)
	}
	return fmt.Sprintf("%s %s %.40s: %s %.60q", o.way, o.watched, commands, o.outcome, o.replies)
}

func name(member int) string { return string(rune('a' + member)) }

// What a key holds beside its ballast: the words of a list, or a number for each member, which is 0 if that is missing.
// A string is the first number.
type contents struct {
	list    string
	numbers [members]int
}

// The members that are there, by name or by score.
func (c contents) members(byScore bool) (members []int) {
	for member, number := range c.numbers {
		if number > 0 {
			members = append(members, member)
		}
	}
	if byScore {
		slices.SortStableFunc(members, func(one, other int) int { return c.numbers[one] - c.numbers[other] })
	}
	return members
}

func (c contents) describe(members []int, withNumbers bool) string {
	var words []string
	for _, member := range members {
		words = append(words, name(member))
		if withNumbers {
			words = append(words, strconv.Itoa(c.numbers[member]))
		}
	}
	return strings.Join(words, " ")
}

func (c *contents) push(element string) { c.list = strings.TrimSpace(c.list + " " + element) }

func (c *contents) pop() (element string) {
	if c.list == "" {
		return null
	}
	element, c.list, _ = strings.Cut(c.list, " ")
	return element
}

func orNull(number int) string {
	if number == 0 {
		return null
	}
	return strconv.Itoa(number)
}

type state [groupSize]contents

// Runs a command, and returns the reply that Redis would give.
func (s *state) apply(c command) (reply string) {
	if c.constant != "" {
		return c.constant
	}
	key, other := &s[c.key], &s[c.other]
	number, otherNumber := &key.numbers[c.member], &other.numbers[c.member]
	switch c.name {
	case "INCR", "HINCRBY", "ZINCRBY":
		*number++
		reply = strconv.Itoa(*number)
	case "SADD":
		reply, *number = strconv.Itoa(1-*number), 1
	case "DEL", "HDEL", "SREM", "ZREM":
		reply, *number = strconv.Itoa(min(*number, 1)), 0
	case "ZPOPMIN":
		if members := key.members(true); len(members) > 0 {
			reply = key.describe(members[:1], true)
			key.numbers[members[0]] = 0
		}
	case "HGETALL", "SMEMBERS", "ZRANGE":
		reply = key.describe(key.members(c.name == "ZRANGE"), c.name != "SMEMBERS")
	case "HMGET", "ZMSCORE":
		reply = orNull(key.numbers[0]) + " " + orNull(key.numbers[1]) + " " + orNull(key.numbers[2])
	case "SMISMEMBER":
		reply = strings.Trim(fmt.Sprint(key.numbers), "[]")
	case "RPUSH":
		key.push(c.element)
		reply = strconv.Itoa(len(strings.Fields(key.list)))
	case "LPUSH":
		// Only large lists get it. Their length counts other rounds' elements too, so it is not compared.
		key.list = strings.TrimSpace(c.element + " " + key.list)
	case "LPOP":
		reply = key.pop()
	case "LREM":
		reply = strconv.Itoa(min(strings.Count(key.list, c.element), 1))
		key.list = strings.Join(strings.Fields(strings.Replace(key.list, c.element, "", 1)), " ")
	case "LRANGE":
		reply = key.list
	case "GET":
		reply = orNull(*number)
	case "GETSET":
		reply, *number = orNull(*number), c.value
	case "MSET":
		reply, *number, *otherNumber = "+OK", c.value, c.value
	case "SETNX", "MSETNX":
		if reply = "0"; *number == 0 && *otherNumber == 0 {
			reply, *number, *otherNumber = "1", c.value, c.value
		}
	case "RENAME":
		if reply = noSuchKey; *number != 0 {
			reply, *other, *key = "+OK", *key, contents{}
		}
	case "SMOVE":
		reply, *otherNumber, *number = strconv.Itoa(*number), max(*number, *otherNumber), 0
	case "SUNIONSTORE":
		for _, member := range other.members(false) {
			key.numbers[member] = 1
		}
		reply = strconv.Itoa(len(key.members(false)))
	case "LMOVE":
		if reply = key.pop(); reply != null {
			other.push(reply)
		}
	case "EVAL":
		// chooseScript
		s[counter].numbers[0]++
		chosen := &s[firstString+s[counter].numbers[0]%2].numbers[0]
		*chosen++
		reply = fmt.Sprint(s[counter].numbers[0], *chosen)
	default:
		panic(c.name)
	}
	return reply
}

// A state while an operation runs.
type draft struct {
	state
	used [groupSize]bool
}

// These drafts, and with -evicts also those in which the key was evicted before the operation. It is enough to ask that
// of a key when it is used.
func use(drafts []draft, key int) []draft {
	for i, d := range drafts {
		drafts[i].used[key] = true
		if *evicts && !d.used[key] && d.state[key] != (contents{}) {
			d.used[key], d.state[key] = true, contents{}
			drafts = append(drafts, d)
		}
	}
	return drafts
}

// All that the keys may hold. Only evictions make it more than one.
type states map[state]bool

func (before states) after(o operation) states {
	var drafts []draft
	for s := range before {
		drafts = append(drafts, draft{state: s})
	}
	next := states{}
	if o.way == watching {
		drafts = slices.DeleteFunc(use(drafts, counter), func(d draft) bool {
			// WATCH does not notice that a missing key was created and is gone again.
			held := orNull(d.state[counter].numbers[0])
			if held != o.watched && o.outcome == unknown {
				next[d.state] = true
			}
			return held != o.watched && !(*evicts && held == null)
		})
	}
	for i, c := range o.commands {
		if drafts = use(use(drafts, c.key), c.other); c.name == "EVAL" {
			drafts = use(use(drafts, firstString), firstString+1)
		}
		possible := drafts[:0]
		for _, d := range drafts {
			if reply := d.apply(c); o.outcome == unknown || reply == o.replies[i] {
				possible = append(possible, d)
			}
		}
		drafts = possible
	}
	for _, d := range drafts {
		next[d.state] = true
	}
	return next
}

var model = porcupine.Model{
	Init: func() any { return states{state{}: true} },
	Step: func(before, input, _ any) (bool, any) {
		next := before.(states).after(input.(operation))
		return len(next) > 0, next
	},
	Equal:             func(one, other any) bool { return maps.Equal(one.(states), other.(states)) },
	DescribeOperation: func(input, _ any) string { return input.(operation).String() },
}
