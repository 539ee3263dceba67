// Writes and deletes keys below the URL in its argument with Go's default client, and prints each outcome.
package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"
)

func send(client *http.Client, method, url, body string) any {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return err
	}
	return response.StatusCode
}

func main() {
	for key := 0; key < 4; key++ {
		// The default transport keeps only two idle connections, so each writer gets a copy of it.
		client := &http.Client{Transport: http.DefaultTransport.(*http.Transport).Clone()}
		go func(url string) {
			for range time.Tick(100 * time.Millisecond) {
				fmt.Println(send(client, "PUT", url, "value"))
				fmt.Println(send(client, "DELETE", url, ""))
			}
		}(fmt.Sprint(os.Args[1], key))
	}
	select {}
}
