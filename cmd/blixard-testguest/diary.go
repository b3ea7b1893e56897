//go:build linux && amd64

package main

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/pid1"
)

const (
	diaryFile  = "/var/lib/diary/entries"
	secretFile = "/etc/secret"
)

// serveDiary is the service of testdata/nixos-flake. A client sends one line to TCP port 8080, which is appended
// to the diary unless it is empty. The answer has the version, the secret and all entries, each on its own line.
func serveDiary(out *pid1.Console, version string) {
	listener, err := net.Listen("tcp", ":8080")
	if err != nil {
		out.Printf("error: diary: %v", err)
		return
	}

	serveConnections(listener, func(conn net.Conn) {
		entry, err := bufio.NewReader(conn).ReadString('\n')
		if err != nil {
			return
		}
		if err := appendToDiary(strings.TrimSpace(entry)); err != nil {
			out.Printf("error: diary: %v", err)
			return
		}

		// The client notices a missing file.
		secret, _ := os.ReadFile(secretFile)
		entries, _ := os.ReadFile(diaryFile)
		fmt.Fprintf(conn, "version=%s\nsecret=%s\n%s", version, strings.TrimSpace(string(secret)), entries)
	})
}

func appendToDiary(entry string) error {
	if entry == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(diaryFile), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(diaryFile, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}

	_, err = fmt.Fprintln(f, entry)
	return errors.Join(err, unix.Syncfs(int(f.Fd())), f.Close())
}
