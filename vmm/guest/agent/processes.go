package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Process is a process in a guest.
type Process struct {
	PID       uint32        `json:"pid"`
	ParentPID uint32        `json:"parent_pid"`
	User      string        `json:"user"`
	Terminal  string        `json:"terminal,omitempty"`
	Age       time.Duration `json:"age"`
	CPUTime   time.Duration `json:"cpu_time"`
	Command   string        `json:"command"`
}

// A guest can make its host store only this much of a list of processes.
const (
	maxProcessBytes = 4 << 20
	maxProcesses    = 1 << 15
)

var errTooManyProcesses = Error("the list of processes is too long")

type processBuffer []byte

func (b *processBuffer) Write(p []byte) (int, error) {
	if len(*b)+len(p) > maxProcessBytes {
		return 0, errTooManyProcesses
	}
	*b = append(*b, p...)
	return len(p), nil
}

// ListProcesses returns the processes that the main program can see, or all of a guest without one.
// The texts have no control characters.
func (c *Client) ListProcesses(ctx context.Context) ([]Process, error) {
	var lines processBuffer
	if _, err := c.call(ctx, request{Op: opProcesses}, Output{Stdout: &lines}); err != nil {
		return nil, err
	}
	return decodeProcesses(string(lines))
}

func decodeProcesses(lines string) (list []Process, _ error) {
	for line := range strings.Lines(lines) {
		var p Process
		if json.Unmarshal([]byte(line), &p) != nil {
			return nil, errors.New("the agent has sent an invalid list of processes")
		}
		p.User, p.Terminal, p.Command = Printable(p.User), Printable(p.Terminal), Printable(p.Command)
		if list = append(list, p); len(list) > maxProcesses {
			return nil, errTooManyProcesses
		}
	}
	return list, nil
}

// encodeProcesses returns a line of JSON for each process in /proc, in the order of their ids.
func encodeProcesses(root fs.FS) (lines []byte, _ error) {
	entries, dirErr := fs.ReadDir(root, "proc")
	text, err := fs.ReadFile(root, "proc/uptime")
	if err := cmp.Or(dirErr, err); err != nil {
		return nil, err
	}
	var seconds float64
	_, _ = fmt.Sscan(string(text), &seconds) // the kernel's format
	users := readEntries(root, "etc/passwd", 3)
	slices.SortStableFunc(entries, func(a, b fs.DirEntry) int { return len(a.Name()) - len(b.Name()) })
	for _, e := range entries {
		if p, ok := readProcess(root, e.Name(), time.Duration(seconds*float64(time.Second))); ok {
			if user := findEntry(users, p.User); user != nil {
				p.User = user[0]
			}
			lines = append(append(lines, encodeJSON(p)...), '\n')
		}
	}
	return lines, nil
}

// readProcess reads an entry of /proc, and reports whether that is a process that still exists. See proc_pid_stat(5).
func readProcess(root fs.FS, pid string, uptime time.Duration) (p Process, ok bool) {
	const tick = 10 * time.Millisecond
	id, err := strconv.ParseUint(pid, 10, 32)
	if err != nil {
		return p, false
	}
	read := func(name string) string {
		text, _ := fs.ReadFile(root, "proc/"+pid+"/"+name)
		return string(text)
	}
	stat := read("stat")
	// the name between them may have any characters
	open := strings.Index(stat, "(")
	end := strings.LastIndex(stat, ")")
	fields := strings.Fields(stat[end+1:])
	_, ids, _ := strings.Cut(read("status"), "\nUid:")
	if _, err := fmt.Sscan(ids, new(string), &p.User); err != nil || open < 0 || end < open || len(fields) < 20 {
		return p, false
	}
	number := func(field int) int64 {
		n, _ := strconv.ParseInt(fields[field-3], 10, 64)
		return n
	}
	p.ParentPID = uint32(number(4))
	p.PID = uint32(id)
	p.CPUTime, p.Age = time.Duration(number(14)+number(15))*tick, max(uptime-time.Duration(number(22))*tick, 0)
	major := number(7) >> 8 & 0xfff
	minor := number(7)&0xff | number(7)>>20<<8
	switch {
	case major == 136:
		p.Terminal = fmt.Sprint("pts/", minor)
	case major == 4 && minor >= 64:
		p.Terminal = fmt.Sprint("ttyS", minor-64)
	case major == 4:
		p.Terminal = fmt.Sprint("tty", minor)
	case major != 0:
		p.Terminal = "console"
	}
	p.Command = Printable(cmp.Or(strings.TrimRight(read("cmdline"), "\x00"), "["+stat[open+1:end]+"]"))
	if fields[0] == "Z" {
		p.Command += " <defunct>"
	}
	return p, true
}
