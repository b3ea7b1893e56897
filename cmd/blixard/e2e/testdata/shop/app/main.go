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

// Parts of PostgreSQL's protocol. A message is a kind of one byte, a length that includes itself, and a body.
const (
	// The messages of a client.
	kindStartup  = "" // the only message without a kind
	kindPassword = "p"
	kindQuery    = "Q"

	// The messages of a server.
	kindAuthentication = 'R'
	kindRow            = 'D'
	kindError          = 'E'
	kindReady          = 'Z'

	lengthBytes = 4
	// firstValueOffset skips the number of columns and the length of the first value in a row.
	firstValueOffset = 2 + 4
	// startup asks for version 3.0 of the protocol, as the user postgres.
	startup = "\x00\x03\x00\x00user\x00postgres\x00"
)

// query runs a statement, and returns the value of each row after a space. After an error, the next query connects again.
func query(statement string) (string, error) {
	mu.Lock()
	defer mu.Unlock()

	if db == nil {
		if err := connect(); err != nil {
			return "", err
		}
	}

	rows, err := exchange(kindQuery, statement)
	if err != nil {
		disconnect()
	}
	return rows, err
}

func connect() error {
	conn, err := net.DialTimeout("tcp", "db:5432", 10*time.Second)
	if err != nil {
		return err
	}
	db = conn

	if _, err := exchange(kindStartup, startup); err != nil {
		disconnect()
		return err
	}
	return nil
}

func disconnect() {
	_ = db.Close()
	db = nil
}

// exchange sends a message, and reads the answers until the server is ready for the next one.
func exchange(kind, body string) (rows string, err error) {
	db.SetDeadline(time.Now().Add(40 * time.Second))
	if err := send(kind, body); err != nil {
		return "", err
	}

	for {
		answerKind, answer, err := receive()
		if err != nil {
			return "", err
		}

		switch answerKind {
		case kindReady:
			return rows, nil
		case kindError:
			return "", fmt.Errorf("PostgreSQL: %q", answer)
		case kindRow:
			rows += " " + string(answer[firstValueOffset:])
		case kindAuthentication:
			isAccepted := binary.BigEndian.Uint32(answer) == 0
			if !isAccepted {
				password, _ := os.ReadFile("/run/secrets/password")
				return exchange(kindPassword, string(password))
			}
		}
	}
}

func send(kind, body string) error {
	body += "\x00"
	message := binary.BigEndian.AppendUint32([]byte(kind), uint32(lengthBytes+len(body)))
	_, err := db.Write(append(message, body...))
	return err
}

func receive() (kind byte, body []byte, err error) {
	header := make([]byte, 1+lengthBytes)
	if _, err := io.ReadFull(db, header); err != nil {
		return 0, nil, err
	}

	body = make([]byte, binary.BigEndian.Uint32(header[1:])-lengthBytes)
	_, err = io.ReadFull(db, body)
	return header[0], body, err
}
