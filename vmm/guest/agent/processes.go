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

	"github.com/blixard/blixard/vmm/procfile"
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

// processBuffer collects at most maxProcessBytes.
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

func decodeProcesses(lines string) ([]Process, error) {
	var list []Process
	for line := range strings.Lines(lines) {
		var p Process
		if err := json.Unmarshal([]byte(line), &p); err != nil {
			return nil, errors.New("the agent has sent an invalid list of processes")
		}
		if len(list) == maxProcesses {
			return nil, errTooManyProcesses
		}

		p.User = Printable(p.User)
		p.Terminal = Printable(p.Terminal)
		p.Command = Printable(p.Command)
		list = append(list, p)
	}
	return list, nil
}

// sendProcesses sends the processes of an environment as the data of a stream.
func sendProcesses(st *stream, place ExecEnvironment) error {
	var users table
	err := place.WithFiles(func() error {
		users = readEntries(smallFiles("/"), "etc/passwd", passwdFields)
		return nil
	})
	if err != nil {
		return err
	}

	return place.WithProc(func(dir string) error {
		lines, err := encodeProcesses(smallFiles(dir), users)
		if err != nil {
			return err
		}
		_, err = streamWriter{st, kindData}.Write(lines)
		return err
	})
}

// encodeProcesses returns a line of JSON for each process in /proc, in the order of their ids.
func encodeProcesses(proc fs.FS, users table) ([]byte, error) {
	entries, err := fs.ReadDir(proc, ".")
	if err != nil {
		return nil, err
	}
	// The entries are sorted as text, so a stable sort by length puts numbers in their order.
	slices.SortStableFunc(entries, func(a, b fs.DirEntry) int { return len(a.Name()) - len(b.Name()) })

	uptime, err := readUptime(proc)
	if err != nil {
		return nil, err
	}

	names := map[string]string{} // by uid
	for user := range users {
		names[user[fieldID]] = cmp.Or(names[user[fieldID]], user[fieldName])
	}

	var lines []byte
	for _, entry := range entries {
		process, ok := readProcess(proc, entry.Name(), uptime)
		if !ok {
			continue
		}
		process.User = cmp.Or(names[process.User], process.User)
		lines = append(lines, encodeJSON(process)...)
		lines = append(lines, '\n')
		if len(lines) > maxProcessBytes {
			return nil, errTooManyProcesses
		}
	}
	return lines, nil
}

func readUptime(proc fs.FS) (time.Duration, error) {
	text, err := fs.ReadFile(proc, "uptime")
	if err != nil {
		return 0, err
	}

	var seconds float64
	_, _ = fmt.Sscan(string(text), &seconds) // the kernel's format begins with this number
	return time.Duration(seconds * float64(time.Second)), nil
}

// readProcess reads an entry of /proc, and reports whether that is a process that still exists. The user is a number.
func readProcess(proc fs.FS, pid string, uptime time.Duration) (Process, bool) {
	id, err := strconv.ParseUint(pid, 10, 32)
	if err != nil {
		return Process{}, false
	}
	read := func(name string) string {
		text, _ := fs.ReadFile(proc, pid+"/"+name) // empty if the process has ended
		return string(text)
	}

	stat, err := procfile.ParseStat(read("stat"))
	if err != nil {
		return Process{}, false
	}
	effectiveUID := procfile.ParseTable(read("status")).Word("Uid", 1) // after the real one
	if effectiveUID == "" {
		return Process{}, false
	}

	// Kernel threads and zombies have no command line. Printable turns the NULs between arguments into spaces.
	command := strings.TrimRight(read("cmdline"), "\x00")
	if command == "" {
		command = "[" + stat.Name + "]"
	}
	command = Printable(command)
	if stat.State == procfile.Zombie {
		command += " <defunct>"
	}

	return Process{
		PID:       uint32(id),
		ParentPID: uint32(stat.Parent),
		User:      effectiveUID,
		Terminal:  terminalName(stat.Terminal),
		Age:       max(uptime-ticksToDuration(stat.StartTicks), 0),
		CPUTime:   ticksToDuration(stat.UserTicks + stat.SystemTicks),
		Command:   command,
	}, true
}

// ticksToDuration converts a time in /proc/PID/stat.
func ticksToDuration(ticks uint64) time.Duration {
	const clockTick = 10 * time.Millisecond
	return time.Duration(ticks) * clockTick
}

// terminalName returns the name of a terminal's device number, or "" for a process without a terminal.
func terminalName(device int64) string {
	// See devices.txt in the documentation of Linux.
	const (
		majorTTY         = 4
		majorPTS         = 136
		firstSerialMinor = 64
	)

	// The major number is in bits 8 to 19, and the minor number in the bits below and above them.
	major := (device >> 8) & 0xfff
	minor := (device & 0xff) | ((device >> 20) << 8)

	switch {
	case major == 0:
		return ""
	case major == majorPTS:
		return fmt.Sprint("pts/", minor)
	case major == majorTTY && minor >= firstSerialMinor:
		return fmt.Sprint("ttyS", minor-firstSerialMinor)
	case major == majorTTY:
		return fmt.Sprint("tty", minor)
	}
	return "console"
}
