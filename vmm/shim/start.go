package shim

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
)

// Start is the request to start a VM: start.json in the VM's directory.
type Start struct {
	Version  int      `json:"version"`
	Instance Instance `json:"instance"`
	// Host must be that of the page, and its boot id that of the running kernel.
	Host Host `json:"host"`
	// Page is the path of the lease page; empty: no lease. This is safe only with a single host, or
	// for a VM that never starts elsewhere.
	Page string `json:"page,omitempty"`

	Argv []string `json:"argv"`           // argv[0] is an absolute path
	Env  []string `json:"env,omitempty"`  // KEY=VALUE, the whole environment
	Dir  string   `json:"dir,omitempty"`  // working directory; default: the VM's
	User *User    `json:"user,omitempty"` // default: the shim's own
	Nice int      `json:"nice,omitempty"` // added to the nice value of the program, but not of its steps

	// Stdin is the program's standard input; default: no data.
	Stdin Stdin `json:"stdin,omitzero"`
	// Console takes the program's stdout and stderr, appended; default: nowhere.
	Console Log `json:"console,omitzero"`
	// Logs are those that the program opens itself.
	Logs []Log `json:"logs,omitempty"`
	// Inherit are files that the program gets for reading, as the descriptors from InheritedFD on.
	Inherit []File `json:"inheritedFiles,omitempty"`
	// Locks are directories with disks that the program writes. The shim locks them like its own directory, and the
	// program inherits the locks. The start fails if another process holds one.
	Locks []string `json:"locks,omitempty"`
	// PIDNamespace makes the kernel kill all children of the program when the shim ends. The start
	// fails if no namespace can be created.
	PIDNamespace bool `json:"pidNamespace,omitempty"`
	// Cgroup is a cgroup2 directory that the shim creates for the program, and removes at the end.
	// Each start needs a new one, because the kernel kills new processes in a cgroup that was
	// killed before.
	Cgroup string `json:"cgroup,omitempty"`
	// Suspends makes the shim freeze Cgroup shortly before the lease ends, instead of letting the kernel kill the VM.
	Suspends bool `json:"suspends,omitempty"`
	// Steps are other programs that run before, beside or after Argv.
	Steps *Steps `json:"steps,omitempty"`
}

// InheritedFD is the first descriptor of Start.Inherit.
const InheritedFD = 63

// File is an open file of another process. The numbers identify it, because a path in /proc may be reused.
type File struct {
	Path   string `json:"path"`
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// Stdin is a source of input that does not end when a writer leaves.
type Stdin struct {
	Pipe string `json:"pipe"` // an existing FIFO
	// Terminal passes the data through a raw pseudo-terminal, for a program that reads no other input.
	Terminal bool `json:"terminal,omitempty"`
}

// Log is a file that a program's output is copied to. The shim keeps its newest bytes, so
// that no program can fill the disk.
type Log struct {
	File string `json:"file"`
	// Pipe is an existing FIFO that the program opens in place of the file. Console has none.
	Pipe string `json:"pipe,omitempty"`
	// Socket replaces Pipe: the shim listens there, for the owner of the directory. The shim confirms
	// the data that it has received with their length, in 4 bytes, big-endian, after its attempt to store them: a full
	// disk loses output, and never stops a VM. A connection replaces the previous one.
	Socket string `json:"socket,omitempty"`
	// Token must begin each connection to Socket, because any user of a guest can open one.
	Token string `json:"token,omitempty"`
	// Keep is how many bytes are kept; the file uses up to a quarter more.
	Keep int64 `json:"keep"`
	// Containers are the names in the output of a pod, which also get their own logs: see console.AppendPod.
	Containers []string `json:"containers,omitempty"`
}

func (l Log) isZero() bool {
	return l.File+l.Pipe+l.Socket+l.Token == "" && l.Keep == 0 && len(l.Containers) == 0
}

func (l Log) validate() error {
	hasGoodPaths := goodPath(l.File) && goodOptionalPath(l.Pipe) && goodOptionalPath(l.Socket)
	if !hasGoodPaths {
		return fmt.Errorf("a log's file, pipe and socket must be absolute paths of at most %d bytes", maxPath)
	}
	if l.Keep < 4<<10 || l.Keep > 1<<40 {
		return errors.New("a log must keep 4 KiB to 1 TiB")
	}
	return nil
}

// Steps are helpers of a program that can't run alone:
//
//	field    runs                                            as
//	Before   one after the other; each must exit with 0      the shim's user
//	Sidecars all at once, until the program ends             the shim's user
//	Argv     when Sidecars have created all Sockets            User
//
// If a sidecar ends before the program, the VM fails.
//
// Steps have the program's environment, directory and console, and end with it. The standard input
// of a program without Stdin is an open pipe without data. A step that fails or
// exceeds Seconds ends the VM with the exit code StepFailed, and writes the reason to the console.
//
// An init process runs the steps, also without a PID namespace. In that case, children of the
// program can outlive a killed init.
type Steps struct {
	Before   [][]string `json:"before,omitempty"`
	Sidecars [][]string `json:"sidecars,omitempty"`
	Sockets  []string   `json:"sockets,omitempty"` // absolute, or relative to Dir
	Seconds  uint32     `json:"seconds,omitempty"` // default: 60
	// FinishSeconds is how long Sidecars may run after the end of the program. They get a SIGTERM at that time.
	// If it is set, a sidecar that fails ends the program at once.
	FinishSeconds uint32 `json:"finishSeconds,omitempty"`
	// PrivateMounts gives the steps and the program one mount namespace, which ends with them.
	PrivateMounts bool `json:"privateMounts,omitempty"`
	// Programs maps the first word of a step to a process, whose executable the step runs. The file may have been
	// replaced. The step fails if that process has ended.
	Programs map[string]Process `json:"programs,omitempty"`
}

// Self as the first word of a step, or of Argv where there are Steps, is the shim's own
// program: see package shimproc for what it can do.
const Self = "/proc/self/exe"

// StepFailed is the exit code of a program of which a step failed.
const StepFailed = 125

// StepSays begins the console line of a failed step. WhileItRan ends the line if the program was
// already running.
const (
	StepSays   = "blixard: "
	WhileItRan = " while the VM ran"
)

// User has the ids under which the program runs, and its additional rights.
type User struct {
	UID    uint32   `json:"uid"`
	GID    uint32   `json:"gid"`
	Groups []uint32 `json:"groups,omitempty"`
	// Paths are reachable for the program, although the user can't enter a directory above them.
	Paths []string `json:"paths,omitempty"`
	// Devices can be opened by the program, whatever their mode is.
	Devices []string `json:"devices,omitempty"`
}

const (
	StartVersion = 1
	MaxStart     = 1 << 20 // bytes of start.json
)

// ErrStart means that start.json is not valid for this shim.
var ErrStart = errors.New("bad start.json")

// DecodeStart decodes start.json. Unknown fields are rejected, because they could be safety
// requirements that this shim would ignore.
func DecodeStart(b []byte) (Start, error) {
	var s Start
	if len(b) > MaxStart {
		return s, fmt.Errorf("%w: more than %d bytes", ErrStart, MaxStart)
	}

	decoder := json.NewDecoder(bytes.NewReader(b))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&s); err != nil {
		return Start{}, fmt.Errorf("%w: %w", ErrStart, err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return Start{}, fmt.Errorf("%w: something follows the object", ErrStart)
	}

	if err := s.Validate(); err != nil {
		return Start{}, err
	}
	return s, nil
}

// Validate returns the first problem of s as an ErrStart, or nil.
func (s Start) Validate() error {
	if err := s.validate(); err != nil {
		return fmt.Errorf("%w: %s", ErrStart, err.Error())
	}
	return nil
}

func (s Start) validate() error {
	if s.Version != StartVersion {
		return fmt.Errorf("version %d, not %d", s.Version, StartVersion)
	}
	if s.Instance.UID == "" || len(s.Instance.UID) > 255 {
		return errors.New("instance.uid must have 1 to 255 bytes")
	}
	if err := s.Host.validate(); err != nil {
		return err
	}

	if err := s.validatePaths(); err != nil {
		return err
	}
	if err := s.validateLogs(); err != nil {
		return err
	}
	if s.Suspends && s.Cgroup == "" {
		return errors.New("suspends needs a cgroup")
	}

	if slices.ContainsFunc(s.Argv, hasNUL) {
		return errors.New("argv has a NUL")
	}
	if err := s.Steps.validate(); err != nil {
		return err
	}
	for _, variable := range s.Env {
		hasKey := strings.IndexByte(variable, '=') > 0
		if !hasKey || hasNUL(variable) {
			return errors.New("env must be KEY=VALUE")
		}
	}
	return nil
}

func (s Start) validatePaths() error {
	if len(s.Argv) == 0 || !path.IsAbs(s.Argv[0]) {
		return errors.New("argv[0] must be an absolute path")
	}

	optional := []struct{ name, path string }{
		{"page", s.Page},
		{"dir", s.Dir},
		{"cgroup", s.Cgroup},
		{"stdin", s.Stdin.Pipe},
	}
	for _, file := range s.Inherit {
		optional = append(optional, struct{ name, path string }{"an inherited file", file.Path})
	}
	for _, field := range optional {
		if !goodOptionalPath(field.path) {
			return fmt.Errorf("%s must be an absolute path of at most %d bytes", field.name, maxPath)
		}
	}

	for _, dir := range s.Locks {
		if !goodPath(dir) {
			return fmt.Errorf("locks must be absolute paths of at most %d bytes", maxPath)
		}
	}
	return nil
}

func (s Start) validateLogs() error {
	if !s.Console.isZero() {
		hasSource := s.Console.Pipe != "" || s.Console.Socket != ""
		if hasSource || s.Console.validate() != nil {
			return errors.New("console must be a file with a limit, and without a pipe")
		}
	}

	if len(s.Logs) > 16 {
		return errors.New("at most 16 logs")
	}
	for _, log := range s.Logs {
		hasOneSource := (log.Pipe == "") != (log.Socket == "")
		if err := log.validate(); err != nil || !hasOneSource {
			return fmt.Errorf("log %.100q needs a pipe or a socket, and a limit: %v", log.File, err)
		}
	}
	return nil
}

func (s *Steps) validate() error {
	if s == nil {
		return nil
	}

	tooMany := len(s.Before) > 16 || len(s.Sidecars) > 64 || len(s.Sockets) > 64
	tooLong := max(s.Seconds, s.FinishSeconds) > 3600
	if tooMany || tooLong {
		return errors.New("steps: at most 16 before, 64 beside, 64 sockets and 3600 seconds")
	}

	for _, argv := range slices.Concat(s.Before, s.Sidecars) {
		if len(argv) == 0 {
			return errors.New("steps: the list of programs is empty")
		}
		if !goodPath(argv[0]) {
			return errors.New("steps: argv[0] must be an absolute path")
		}
		if slices.ContainsFunc(argv, hasNUL) {
			return errors.New("steps: argv has a NUL")
		}
	}

	for _, socket := range s.Sockets {
		hasGoodLength := socket != "" && len(socket) <= maxPath
		if !hasGoodLength || hasNUL(socket) {
			return fmt.Errorf("steps: a socket must be a path of at most %d bytes", maxPath)
		}
	}
	return nil
}

func hasNUL(s string) bool { return strings.ContainsRune(s, 0) }

const maxPath = 1024

func goodPath(p string) bool {
	return path.IsAbs(p) && len(p) <= maxPath && !hasNUL(p)
}

func goodOptionalPath(p string) bool { return p == "" || goodPath(p) }
