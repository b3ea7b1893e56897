//go:build linux && amd64

package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// The applets put and get bypass the page cache, so that each of their requests reaches the host.
const (
	pageBytes    = 4096
	requestBytes = 1 << 20
)

// runPut writes pages that begin with a text, syncs them, and prints how long that took.
func runPut(args []string) error {
	flags := flag.NewFlagSet("put", flag.ContinueOnError)
	length := flags.Int64("bytes", pageBytes, "how much to write at each offset")
	skipsSync := flags.Bool("no-sync", false, "leave the data in the cache of the disk")
	if err := flags.Parse(args); err != nil {
		return errQuiet
	}
	if flags.NArg() < 3 {
		return errors.New("want a device, a text, and one or more offsets")
	}

	device := flags.Arg(0)
	text := flags.Arg(1)
	offsets := flags.Args()[2:]

	disk, buffer, err := openDirect(device)
	if err != nil {
		return err
	}
	defer disk.Close() // O_DIRECT leaves nothing to write at the close
	for at := int64(0); at < min(*length, requestBytes); at += pageBytes {
		copy(buffer[at:at+pageBytes], text)
	}

	start := time.Now()
	for _, arg := range offsets {
		offset, err := strconv.ParseInt(arg, 10, 64)
		if err != nil {
			return err
		}
		if err := writeRepeated(disk, buffer, offset, *length); err != nil {
			return err
		}
	}
	if !*skipsSync {
		if err := disk.Sync(); err != nil {
			return err
		}
	}
	fmt.Println(time.Since(start).Round(time.Millisecond))
	return nil
}

// writeRepeated fills length bytes at offset with copies of buffer, in one request for each copy.
func writeRepeated(disk *os.File, buffer []byte, offset, length int64) error {
	for done := int64(0); done < length; done += requestBytes {
		size := min(length-done, requestBytes)
		if _, err := disk.WriteAt(buffer[:size], offset+done); err != nil {
			return err
		}
	}
	return nil
}

// runGet prints the text with which a page begins.
func runGet(args []string) error {
	if len(args) != 2 {
		return errors.New("want the arguments DEVICE OFFSET")
	}
	offset, err := strconv.ParseInt(args[1], 10, 64)
	if err != nil {
		return err
	}

	disk, buffer, err := openDirect(args[0])
	if err != nil {
		return err
	}
	defer disk.Close()

	page := buffer[:pageBytes]
	if _, err := disk.ReadAt(page, offset); err != nil {
		return err
	}
	fmt.Println(unix.ByteSliceToString(page))
	return nil
}

// openDirect opens a disk with O_DIRECT, and returns a buffer with the alignment that this requires.
func openDirect(device string) (*os.File, []byte, error) {
	buffer, err := unix.Mmap(-1, 0, requestBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, nil, os.NewSyscallError("mmap", err)
	}
	disk, err := os.OpenFile(device, os.O_RDWR|unix.O_DIRECT, 0)
	return disk, buffer, err
}
