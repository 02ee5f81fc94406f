// Usage: ask CA_FILE URL BODY. Prints the protocol, status and body; an empty BODY means GET.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[1])))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	method := http.MethodGet
	if os.Args[3] != "" {
		method = http.MethodPost
	}
	request := must(http.NewRequest(method, os.Args[2], strings.NewReader(os.Args[3])))
	response := must((&http.Client{Transport: transport}).Do(request))
	fmt.Printf("%s %s\n%s", response.Proto, response.Status, must(io.ReadAll(response.Body)))
}
