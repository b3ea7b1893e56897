// The application of the shop stores orders in PostgreSQL. The program hides no failure: it keeps one connection to
// the database, repeats no query, and ends at once at its stop signal.
package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"
)

var (
	mu sync.Mutex
	db net.Conn
)

func main() {
	version, _ := os.ReadFile("/version")
	if string(version) == "broken" {
		log.Fatal("this version can't start")
	}
	name, _ := os.Hostname()
	handle := func(pattern string, statement func(id int) string) {
		http.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			id, _ := strconv.Atoi(r.PathValue("id"))
			rows, err := query(statement(id))
			if err != nil {
				http.Error(w, name+": "+err.Error(), http.StatusInternalServerError)
				return
			}
			time.Sleep(time.Duration(id%4) * time.Second) // so that each stop and each move meets an open request
			fmt.Fprintf(w, "%s/%s%s", name, version, rows)
		})
	}
	handle("/setup", func(int) string { return "create table if not exists orders (id int)" })
	handle("/orders", func(int) string { return "select id from orders" })
	handle("/orders/{id}", func(id int) string { return fmt.Sprintf("insert into orders values (%d)", id) })
	time.Sleep(2 * time.Second)
	log.Fatal(http.ListenAndServe(":8000", nil))
}

func query(statement string) (rows string, err error) {
	mu.Lock()
	defer mu.Unlock()
	if db == nil {
		if db, err = net.DialTimeout("tcp", "db:5432", 10*time.Second); err != nil {
			return "", err
		}
		_, err = exchange("", "\x00\x03\x00\x00user\x00postgres\x00")
	}
	if err == nil {
		rows, err = exchange("Q", statement)
	}
	if err != nil {
		db.Close()
		db = nil
	}
	return rows, err
}

func exchange(kind, body string) (rows string, err error) {
	db.SetDeadline(time.Now().Add(40 * time.Second))
	db.Write(append(binary.BigEndian.AppendUint32([]byte(kind), uint32(5+len(body))), body+"\x00"...))
	for header := make([]byte, 5); ; {
		if _, err := io.ReadFull(db, header); err != nil {
			return "", err
		}
		message := make([]byte, binary.BigEndian.Uint32(header[1:])-4)
		switch _, err := io.ReadFull(db, message); {
		case err != nil || header[0] == 'Z':
			return rows, err
		case header[0] == 'E':
			return "", fmt.Errorf("PostgreSQL: %q", message)
		case header[0] == 'D':
			rows += " " + string(message[6:])
		case header[0] == 'R' && message[3] != 0:
			password, _ := os.ReadFile("/run/secrets/password")
			return exchange("p", string(password))
		}
	}
}
