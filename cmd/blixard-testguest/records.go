//go:build linux && amd64

package main

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/blixard/blixard/vmm/guest/pid1"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

const recordBytes = 4096

// serveRecords stores numbered records on a disk, each in its own block. Clients send lines to TCP port 8:
//
//	put NUMBER WORD   the answer is "ok", after the disk has confirmed a flush
//	get NUMBER        the answer is the word, or an empty line
func serveRecords(out *pid1.Console, p testparams.Params) {
	device, _, findErr := findDisk(p.Params, p.Records)
	disk, openErr := os.OpenFile(device, os.O_RDWR, 0)
	l, listenErr := net.Listen("tcp", ":8")
	if err := cmp.Or(findErr, openErr, listenErr); err != nil {
		out.Printf("error: records: %v", err)
		return
	}
	for {
		c, err := l.Accept()
		if err != nil {
			time.Sleep(time.Second) // out of descriptors, until connections close
			continue
		}
		go func() {
			defer c.Close()
			for lines := bufio.NewScanner(c); lines.Scan(); {
				answer, err := answerRecordRequest(disk, lines.Text())
				if err != nil {
					answer = "error: " + err.Error()
				}
				fmt.Fprintln(c, answer)
			}
		}()
	}
}

func answerRecordRequest(disk *os.File, line string) (string, error) {
	var number int64
	var word string
	block := make([]byte, recordBytes)
	if _, err := fmt.Sscanf(line, "get %d", &number); err == nil {
		_, err = disk.ReadAt(block, number*recordBytes)
		return string(bytes.TrimRight(block, "\x00")), err
	}
	if _, err := fmt.Sscanf(line, "put %d %s", &number, &word); err != nil {
		return "", err
	}
	copy(block, word)
	_, err := disk.WriteAt(block, number*recordBytes)
	return "ok", cmp.Or(err, disk.Sync())
}
