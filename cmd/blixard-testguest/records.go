//go:build linux && amd64

package main

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"os"

	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

const recordBytes = 4096

// serveRecords stores numbered records on a disk, each in its own block. Clients send lines to TCP port 8:
//
//	put NUMBER WORD   the answer is "ok", after the disk has confirmed a flush
//	get NUMBER        the answer is the word, or an empty line
//	GET / HTTP/1.1    the answer is a response of HTTP, for a proxy
func serveRecords(out *pid1.Console, p testparams.Params) {
	disk, listener, err := openRecords(p)
	if err != nil {
		out.Printf("error: records: %v", err)
		return
	}

	serveConnections(listener, func(conn net.Conn) {
		lines := bufio.NewScanner(conn)
		for lines.Scan() {
			answer, err := answerRecordRequest(disk, lines.Text())
			if err != nil {
				answer = "error: " + err.Error()
			}
			fmt.Fprintln(conn, answer)
		}
	})
}

// openRecords opens the disk and the port, which stay open until the guest ends.
func openRecords(p testparams.Params) (*os.File, net.Listener, error) {
	device, _, err := findDisk(p.Params, p.Records)
	if err != nil {
		return nil, nil, err
	}
	disk, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return nil, nil, err
	}
	listener, err := net.Listen("tcp", ":8")
	return disk, listener, err
}

func answerRecordRequest(disk *os.File, line string) (string, error) {
	if line == "GET / HTTP/1.1" {
		return "HTTP/1.0 200 OK\r\nContent-Length: 8\r\n\r\nrecords", nil
	}

	var number int64
	block := make([]byte, recordBytes)
	if _, err := fmt.Sscanf(line, "get %d", &number); err == nil {
		_, err = disk.ReadAt(block, number*recordBytes)
		return string(bytes.TrimRight(block, "\x00")), err
	}

	var word string
	if _, err := fmt.Sscanf(line, "put %d %s", &number, &word); err != nil {
		return "", err
	}
	copy(block, word)
	if _, err := disk.WriteAt(block, number*recordBytes); err != nil {
		return "", err
	}
	return "ok", disk.Sync()
}
