package confine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// jobMemoryBytes is the memory that a job can use, besides that of its program.
	jobMemoryBytes = 2 << 30
	// maxAnswerBytes limits what the caller of a job decodes.
	maxAnswerBytes = 4 << 20
	// maxCrashBytes is enough for the cause of a crash, which Go prints before the stacks.
	maxCrashBytes = 300
)

// A Job is a function that parses untrusted bytes, such as an image, in a child process without rights. The child is
// this program again. It can use only the files that it is given and a limited amount of memory, so a bug in a parser
// neither reaches the keys of the daemon nor ends it.
//
// The request and the result travel as JSON. The result is as untrusted as the input.
type Job[Request, Result any] struct {
	// Name is the name of the process, and is unique in the program.
	Name string
	// Errors are those that errors.Is still finds in the caller, besides a syscall.Errno.
	Errors []error
	// Work runs in the child.
	Work func(request Request, input io.Reader, files []*os.File) (Result, error)
}

// jobHeader precedes the input of a job.
type jobHeader[Request any] struct {
	Request   Request
	FileCount int
}

// jobAnswer is the output of a job.
type jobAnswer[Result any] struct {
	Result Result
	Error  *jobError
}

// jobError is an error of Work.
type jobError struct {
	Text  string
	Index int // in Job.Errors, or -1
	Errno syscall.Errno
	known []error
}

func (e *jobError) Error() string { return fmt.Sprintf("%.2000s", e.Text) }

func (e *jobError) Unwrap() error {
	if e.Index >= 0 && e.Index < len(e.known) {
		return e.known[e.Index]
	}
	if e.Errno != 0 {
		return e.Errno
	}
	return nil
}

// NoInput is the argument of Run for a job that reads only files.
func NoInput(io.Writer) error { return nil }

// Run runs the job, and returns after the end of its process. feed writes the input of Work, on the caller's goroutine.
func (j Job[Request, Result]) Run(ctx context.Context, request Request, feed func(io.Writer) error, files ...*os.File) (Result, error) {
	var none Result
	header, err := json.Marshal(jobHeader[Request]{Request: request, FileCount: len(files)})
	if err != nil {
		return none, fmt.Errorf("encode the request for %s: %w", j.Name, err)
	}
	output, err := runChild(ctx, j.Name, files, func(input io.Writer) error {
		if _, err := input.Write(header); err != nil {
			return err
		}
		return feed(input)
	})
	if err != nil {
		return none, cmp.Or(context.Cause(ctx), err)
	}

	var answer jobAnswer[Result]
	if err := json.Unmarshal(output, &answer); err != nil {
		return none, fmt.Errorf("the result of %s is invalid, or exceeds %d MiB: %w", j.Name, maxAnswerBytes>>20, err)
	}
	if answer.Error != nil {
		answer.Error.known = j.Errors
		return none, answer.Error
	}
	return answer.Result, nil
}

// runChild runs this program under a name, and returns its output.
func runChild(ctx context.Context, name string, files []*os.File, feed func(io.Writer) error) ([]byte, error) {
	// The kernel sends Pdeathsig when the thread ends that has started the child.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	output := &headWriter{limit: maxAnswerBytes}
	crash := &headWriter{limit: maxCrashBytes}
	cmd := exec.CommandContext(ctx, "/proc/self/exe") // an upgrade may have replaced the file
	cmd.Args = []string{name}
	cmd.Env = []string{"GOMAXPROCS=2", "MALLOC_ARENA_MAX=1"} // with cgo, each thread and each arena counts against the limit
	cmd.ExtraFiles = files
	cmd.Stdout = output
	cmd.Stderr = crash
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}

	// A child that rejects its input stops reading, and its answer has the reason.
	pipe := &pipeWriter{pipe: input}
	if err := feed(pipe); err != nil && !pipe.isBroken {
		_ = cmd.Process.Kill() // fails if the child has ended
		_ = cmd.Wait()
		return nil, err
	}

	_ = input.Close() // a pipe has nothing to flush
	if err := cmd.Wait(); err != nil {
		cause, _, _ := bytes.Cut(crash.head, []byte("\n\n"))
		return nil, fmt.Errorf("%s, which can use %d GiB of memory, has failed (%w): %q", name, jobMemoryBytes>>30, err, cause)
	}
	return output.head, nil
}

// pipeWriter distinguishes the errors of a pipe from those of the source that is copied into it.
type pipeWriter struct {
	pipe     io.Writer
	isBroken bool
}

func (w *pipeWriter) Write(p []byte) (int, error) {
	n, err := w.pipe.Write(p)
	w.isBroken = err != nil
	return n, err
}

// headWriter keeps the first bytes of an output, and discards the others.
type headWriter struct {
	head  []byte
	limit int
}

func (w *headWriter) Write(p []byte) (int, error) {
	kept := min(len(p), w.limit-len(w.head))
	w.head = append(w.head, p[:kept]...)
	return len(p), nil
}

// ServeIfChild does the work and exits, if Run has started this process. The package of a job calls it in init, so
// that each program and each test that can start the job can also be its child.
func (j Job[Request, Result]) ServeIfChild() {
	if len(os.Args) == 0 || os.Args[0] != j.Name {
		return
	}

	if err := j.serve(); err != nil {
		fmt.Fprint(os.Stderr, err)
		os.Exit(1)
	}
	unix.Exit(0) // skips the hooks of the race detector and of coverage, which wait or open files
}

func (j Job[Request, Result]) serve() error {
	if err := confineJob(); err != nil {
		return err
	}

	var header jobHeader[Request]
	decoder := json.NewDecoder(os.Stdin)
	if err := decoder.Decode(&header); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	var files []*os.File
	for i := range header.FileCount {
		files = append(files, os.NewFile(uintptr(unix.Stderr+1+i), "file"))
	}

	result, err := j.Work(header.Request, io.MultiReader(decoder.Buffered(), os.Stdin), files)
	answer := jobAnswer[Result]{Result: result}
	if err != nil {
		index := slices.IndexFunc(j.Errors, func(known error) bool { return errors.Is(err, known) })
		errno, _ := errors.AsType[syscall.Errno](err)
		answer.Error = &jobError{Text: err.Error(), Index: index, Errno: errno}
	}
	return json.NewEncoder(os.Stdout).Encode(answer)
}

// confineJob leaves this process only its open descriptors.
func confineJob() error {
	parent := os.Getppid()
	if err := limitMemory(); err != nil {
		return fmt.Errorf("limit the memory: %w", err)
	}
	LeaveRoot()
	if err := DropPrivileges(); err != nil {
		return err
	}
	if err := EndWithParent(parent); err != nil {
		return err
	}
	return OpenDescriptors().Install()
}

// limitMemory limits the address space, which needs neither root nor a cgroup.
func limitMemory() error {
	// If many jobs exhaust the host together, the kernel ends them before any VM. Some containers forbid the setting.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)

	// Go's runtime has already reserved many addresses that it will never use.
	statm, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return err
	}
	var reservedPages uint64
	if _, err := fmt.Sscan(string(statm), &reservedPages); err != nil {
		return err
	}
	var inherited unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_AS, &inherited); err != nil {
		return err
	}

	debug.SetMemoryLimit(jobMemoryBytes * 3 / 4) // so that garbage alone doesn't reach the limit
	limit := min(reservedPages*uint64(os.Getpagesize())+jobMemoryBytes, inherited.Cur)
	return unix.Setrlimit(unix.RLIMIT_AS, &unix.Rlimit{Cur: limit, Max: limit})
}
