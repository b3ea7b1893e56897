// Command site is the web application behind the ingress. It ends at once with SIGTERM, so only Blixard can finish its requests.
package main

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/coder/websocket"
)

func main() {
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(100 * time.Millisecond)
		fmt.Fprintln(w, os.Getenv("WORD"), "for", r.Header.Get("X-Forwarded-For"))
	})
	http.HandleFunc("/headers", func(w http.ResponseWriter, r *http.Request) { _ = r.Header.Write(w) })
	http.HandleFunc("/upload", func(w http.ResponseWriter, r *http.Request) {
		hash := sha256.New()
		if _, err := io.Copy(hash, r.Body); err == nil {
			fmt.Fprintf(w, "%x\n", hash.Sum(nil))
		}
	})
	http.HandleFunc("/stream", func(w http.ResponseWriter, r *http.Request) {
		for i := 0; r.Context().Err() == nil; i++ {
			fmt.Fprintln(w, "line", i)
			_ = http.NewResponseController(w).Flush()
			time.Sleep(time.Second)
		}
	})
	http.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		if socket, err := websocket.Accept(w, r, nil); err == nil {
			conn := websocket.NetConn(r.Context(), socket, websocket.MessageBinary)
			_, _ = io.Copy(conn, conn)
		}
	})

	// No domain names the second port.
	go func() { log.Fatal(http.ListenAndServe(":8001", nil)) }()
	log.Fatal(http.ListenAndServe(":8000", nil))
}
