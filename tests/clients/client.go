// Exercises a node, and prints each response. The arguments are the node's URL and a key.
package main

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
)

func send(method, url string, body io.Reader, header ...string) *http.Response {
	request, err := http.NewRequest(method, url, body)
	if err != nil {
		log.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		log.Fatal(err)
	}
	return answer
}

func ask(method, url string, body io.Reader, header ...string) *http.Response {
	answer := send(method, url, body, header...)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(text))
	return answer
}

func main() {
	node, key := os.Args[1], os.Args[2]
	target := node + "/key/" + url.PathEscape(key)
	prefix := "prefix=" + url.QueryEscape(key)

	put := ask("PUT", target, strings.NewReader("100.50 €"))
	etag := put.Header.Get("ETag")
	ask("GET", target, nil)
	ask("PUT", target, strings.NewReader("0"), "If-None-Match", "*")
	unknownLength := io.MultiReader(strings.NewReader("10"), strings.NewReader("1"))
	ask("PUT", target, unknownLength, "If-Match", etag, "Expect", "100-continue")

	scan := send("GET", node+"/keys?"+prefix, nil, "Accept", "application/x-ndjson")
	io.Copy(os.Stdout, scan.Body)

	ask("DELETE", target, nil)

	watch := send("GET", node+"/watch?"+prefix+"&from_revision="+strings.Trim(etag, `"`), nil)
	for lines := bufio.NewScanner(watch.Body); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "id") {
			fmt.Println(lines.Text())
		}
		if strings.Contains(lines.Text(), `"deleted":true`) {
			return
		}
	}
	log.Fatal("the watch ended")
}
