// Stores and reads values through any node of a cluster: go run client.go [http://NODE:8080 ...]
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

const attempts = 5

// Cache may be used by many goroutines at once.
type Cache struct {
	nodes []string
	turn  atomic.Uint32
	http  http.Client
}

// Answer is a response that has been read whole.
type Answer struct {
	Status int
	Header http.Header
	Body   []byte
}

// A POST, such as an increment, is sent again only if it was not applied: the connection was refused, or a node
// answered 503. A proxy's 503 has no code.
func mayRepeat(method string, answer Answer, err error) bool {
	isRefused := errors.Is(err, syscall.ECONNREFUSED) ||
		answer.Status == http.StatusServiceUnavailable && bytes.Contains(answer.Body, []byte(`"code"`))
	return isRefused || (err != nil || answer.Status >= 500) && method != http.MethodPost
}

// Ask returns the answer. When a node is gone or cannot serve now, the next one gets the same request.
func (c *Cache) Ask(method, path string, body []byte) (Answer, error) {
	for attempt := 1; ; attempt++ {
		turn := c.turn.Load()
		answer, err := c.send(method, c.nodes[int(turn)%len(c.nodes)]+path, body)
		if attempt == attempts || !mayRepeat(method, answer, err) {
			return answer, err
		}
		c.turn.CompareAndSwap(turn, turn+1)
		seconds, _ := strconv.Atoi(answer.Header.Get("Retry-After"))
		time.Sleep(time.Duration(seconds) * time.Second)
	}
}

func (c *Cache) send(method, address string, body []byte) (Answer, error) {
	request, err := http.NewRequest(method, address, bytes.NewReader(body))
	if err != nil {
		return Answer{}, err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return Answer{}, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	return Answer{response.StatusCode, response.Header, content}, err
}

func main() {
	cache := Cache{nodes: os.Args[1:], http: http.Client{Timeout: 5 * time.Second}}
	if len(cache.nodes) == 0 {
		cache.nodes = []string{"http://localhost:8080"}
	}
	ask := func(method, path, body string) (int, []byte) {
		answer, err := cache.Ask(method, path, []byte(body))
		if err != nil {
			log.Fatal(err)
		}
		return answer.Status, answer.Body
	}
	user := "/v1/cache/" + url.PathEscape("user/42")

	ask("PUT", user+"?ttl=10m", "Ada")
	status, value := ask("GET", user, "")
	fmt.Printf("stored: %d %s\n", status, value)

	ask("DELETE", user, "")
	status, _ = ask("GET", user, "")
	fmt.Printf("deleted: %d\n", status)

	// Many keys in one request: one result for each, in the same order.
	ask("POST", "/v1/cache/batch/put", `{"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2", "ttl_ms": 60000}]}`)
	_, content := ask("POST", "/v1/cache/batch/get", `{"keys": ["a", "b", "c"]}`)
	var batch struct {
		Results []struct {
			Key   string
			Found bool
			Value []byte // base64 in JSON
		}
	}
	if err := json.Unmarshal(content, &batch); err != nil {
		log.Fatal(err)
	}
	for _, item := range batch.Results {
		if !item.Found {
			item.Value = []byte("missing")
		}
		fmt.Printf("batch: %s %s\n", item.Key, item.Value)
	}

	status, reason := ask("PUT", user+"?ttl=soon", "Ada")
	fmt.Printf("refused: %d %s\n", status, reason)
}
