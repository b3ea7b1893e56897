package agent

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// socketPair returns the ends of a port, which has a buffer like the real one.
func socketPair(t testing.TB) (host, guest *os.File) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	host = os.NewFile(uintptr(fds[0]), "host")
	guest = os.NewFile(uintptr(fds[1]), "guest")
	host.SetDeadline(time.Now().Add(2 * time.Minute))
	t.Cleanup(func() { host.Close(); guest.Close() })
	return host, guest
}

func connectTo(t testing.TB, s *Server) *Client {
	host, guest := socketPair(t)
	go s.Serve(guest)
	return NewClient(host)
}

func shell(script string) Command { return Command{Argv: []string{"sh", "-c", script}} }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestExecTransfersAnySize(t *testing.T) {
	s := must(connectTo(t, &Server{}).Exec(t.Context(), shell("cat; echo done >&2; exit 42")))
	in := make([]byte, 8<<20)
	rand.Read(in)
	copy(in[1000:], hello)
	go func() { s.Write(in); s.CloseInput() }()
	var out, errs bytes.Buffer
	if exit := must(s.Wait(Output{Stdout: &out, Stderr: &errs})); exit.Code != 42 || !bytes.Equal(out.Bytes(), in) || errs.String() != "done\n" {
		t.Errorf("%+v, %d bytes, %q", exit, out.Len(), &errs)
	}
}

func TestExecResults(t *testing.T) {
	c := connectTo(t, &Server{Defaults: Command{Env: []string{"A=1", "B=1"}, Dir: "/dev"}})
	for _, want := range []struct {
		Command
		code uint8
		text string
	}{
		{Command{Argv: shell("echo $A$B; pwd").Argv, Env: []string{"B=2"}}, 0, "12\n/dev\n"},
		{shell("kill -9 $$"), 137, ""},
		{shell("exec 3<&0; cat <&3 & echo a child remains"), 0, "a child remains"},
		{Command{Argv: []string{"none"}}, 127, "none: executable file not found"},
		{Command{Argv: []string{"/none"}}, 127, "no such file"},
		{Command{Argv: []string{"/etc/passwd"}}, 126, "permission denied"},
		{Command{Argv: []string{"sh"}, Dir: "/none"}, 126, "directory /none does not exist"},
		{Command{Argv: []string{"sh"}, User: "none"}, 126, `"none" is not in /etc/passwd`},
	} {
		var out strings.Builder
		exit := must(must(c.Exec(t.Context(), want.Command)).Wait(Output{Stdout: &out}))
		if exit.Code != want.code || !strings.Contains(out.String()+exit.Message, want.text) {
			t.Errorf("%+v: got %+v, %q", want, exit, &out)
		}
	}
}

// readLines returns a function that returns the next line of a program, and then its exit code.
func readLines(s ExecSession) func() string {
	r, w := io.Pipe()
	go func() {
		exit, err := s.Wait(Output{Stdout: w})
		if err == nil {
			io.WriteString(w, "exit "+strconv.Itoa(int(exit.Code))+"\n")
		}
		w.CloseWithError(err)
	}()
	lines := bufio.NewReader(r)
	return func() string { return strings.TrimSpace(must(lines.ReadString('\n'))) }
}

func TestTerminalHasSizeAndSignals(t *testing.T) {
	command := shell("stty -echo; trap 'stty size' WINCH; trap 'exit 3' INT; stty size; while :; do sleep 0.05 & wait; done 2>/dev/null")
	command.Terminal = &Size{Rows: 10, Columns: 20}
	s := must(connectTo(t, &Server{}).Exec(t.Context(), command))
	next := readLines(s)
	for _, step := range []struct {
		do   func()
		want string
	}{
		{func() {}, "10 20"},
		{func() { s.Resize(Size{30, 40}) }, "30 40"},
		{func() { s.Write([]byte{3}) }, "exit 3"},
	} {
		step.do()
		if got := next(); got != step.want {
			t.Fatalf("got %q, want %q", got, step.want)
		}
	}
}

func TestSignalSparesChildrenOfProgram(t *testing.T) {
	s := must(connectTo(t, &Server{}).Exec(t.Context(), shell(
		`exec 3<&0; trap 'echo stopping' TERM; (echo ready; read line <&3; exit 5) & until [ "$code" = 5 -o "$code" = 127 ]; do wait $!; code=$?; done; echo worker $code`)))
	next := readLines(s)
	next()
	s.Signal("SIGTERM")
	s.Write([]byte(next() + "\n"))
	if got := next(); got != "worker 5" {
		t.Error(got)
	}
}

// The stream is full in both directions. Other streams work, and canceling still kills the program.
func TestStalledStreamBlocksNothingElse(t *testing.T) {
	c := connectTo(t, &Server{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stalled := must(c.Exec(ctx, shell("echo $$; exec yes")))
	go io.Copy(stalled, rand.Reader)
	pid := must(strconv.Atoi(readLines(stalled)()))
	for len(stalled.stream.unacked) < window || len(stalled.stream.in) < window/2 {
		must(0, c.Ping(t.Context()))
	}
	other := must(c.Exec(t.Context(), shell("echo ready; exec sleep 1000")))
	next := readLines(other)
	next()
	other.Signal("SIGTERM")
	if got := next(); got != "exit 143" {
		t.Error(got)
	}
	cancel()
	for syscall.Kill(pid, 0) == nil {
		must(0, c.Ping(t.Context())) // fails at the deadline of the port
	}
}

func TestNewHostFindsAgentAfterAnyBytes(t *testing.T) {
	var old bytes.Buffer
	old.WriteString(hello + strings.Repeat("N", nonceSize))
	escaper{&old}.Write(append(frame{escape, kindOpen, []byte(`{"op":"ping"}`)}.encode(), frame{escape, kindData, []byte(hello)}.encode()...))
	for cut := range old.Len() + 1 {
		host, guest := socketPair(t)
		go new(Server).Serve(guest)
		host.Write(old.Bytes()[:cut])
		if err := NewClient(host).Ping(t.Context()); err != nil {
			t.Errorf("after %d bytes: %v", cut, err)
		}
	}
}

// acceptHandshake plays the guest's part of the handshake.
func acceptHandshake(guest io.ReadWriter) {
	b := make([]byte, len(hello)+nonceSize)
	io.ReadFull(guest, b)
	guest.Write(b[len(hello):])
}

func TestRestartedAgentEndsOldConnection(t *testing.T) {
	host, guest := socketPair(t)
	c := NewClient(host)
	acceptHandshake(guest)
	go new(Server).Serve(guest)
	if err := c.Ping(t.Context()); !errors.Is(err, ErrClosed) || !strings.Contains(err.Error(), "unexpected frame") {
		t.Error(err)
	}
}

// Never change these bytes: running VMs send and expect them.
const (
	firstRequest = "\x00\x00\x00\x01\x01\x00\x00\x00\x6d" + `{"op":"exec","command":{"argv":["cat"],"env":["A=b"],"dir":"/","user":"u","terminal":{"rows":1,"columns":2}}}` +
		"\x00\x00\x00\x01\x05\x00\x00\x00\x01\xfe\x00" +
		"\x00\x00\x00\x01\x04\x00\x00\x00\x13" + `{"signal":"SIGINT"}` +
		"\x00\x00\x00\x01\x07\x00\x00\x00\x00"
	firstResponse = "\x00\x00\x00\x01\x08\x00\x00\x00\x00" +
		"\x00\x00\x00\x01\x05\x00\x00\x00\x03out" +
		"\x00\x00\x00\x01\x06\x00\x00\x00\x03err" +
		"\x00\x00\x00\x01\x09\x00\x00\x00\x13" + `{"exit":{"code":7}}`
)

func TestClientTalksToFirstAgent(t *testing.T) {
	host, guest := socketPair(t)
	c := NewClient(host)
	read := func(n int) string { return string(must(io.ReadAll(io.LimitReader(guest, int64(n))))) }
	if got := read(3); got != "\xfe\xfe\x01" || window != 16 || maxPayload != 32759 {
		t.Fatalf("%q, or the limits have changed", got)
	}
	guest.WriteString(read(26))
	s := must(c.Exec(t.Context(), Command{Argv: []string{"cat"}, Env: []string{"A=b"}, Dir: "/", User: "u", Terminal: &Size{1, 2}}))
	s.Write([]byte{0xfe})
	s.Signal("SIGINT")
	s.CloseInput()
	if got := read(len(firstRequest)); got != firstRequest {
		t.Errorf("the request is\n%q, want\n%q", got, firstRequest)
	}
	guest.WriteString(firstResponse)
	var out, errs strings.Builder
	if exit := must(s.Wait(Output{Stdout: &out, Stderr: &errs})); exit.Code != 7 || out.String() != "out" || errs.String() != "err" {
		t.Error(exit, &out, &errs)
	}
}

var hostileBytes = map[string]string{
	"exceeded its window":   strings.Repeat(string(frame{1, kindData, nil}.encode()), window+1),
	"closed streams":        string(frame{2, kindData, nil}.encode()),
	"the limit is":          "\x00\x00\x00\x01\x05\xff\xff\xff\xff",
	"unexpected frame":      string(frame{1, kindOpen, nil}.encode()),
	"before they were sent": string(frame{1, kindAck, nil}.encode()),
}

func TestClientDisconnectsHostileGuest(t *testing.T) {
	for want, data := range hostileBytes {
		host, guest := socketPair(t)
		c := NewClient(host)
		acceptHandshake(guest)
		must(c.Exec(t.Context(), shell("")))
		guest.WriteString(data)
		<-c.conn.ctx.Done()
		if err := c.Ping(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestPingEndsDuringFlood(t *testing.T) {
	host, guest := socketPair(t)
	c := NewClient(host)
	acceptHandshake(guest)
	go func() { // keeps to the window: half of it after each frame of the host
		for _, err := readFrame(guest, maxRequest); err == nil; _, err = readFrame(guest, maxRequest) {
			guest.Write(bytes.Repeat(frame{1, kindData, nil}.encode(), window/2))
		}
	}()
	if err := c.Ping(t.Context()); err == nil || !strings.Contains(err.Error(), "not requested") {
		t.Error(err)
	}
}

func FuzzClient(f *testing.F) {
	f.Add(firstResponse)
	f.Add(string(frame{1, kindResult, []byte(`{"error":"\u001b]2;x"}`)}.encode()))
	for _, data := range hostileBytes {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data string) {
		host, guest := net.Pipe()
		c := NewClient(host)
		defer c.Close()
		acceptHandshake(guest)
		s := must(c.Exec(t.Context(), shell("")))
		go func() { io.WriteString(guest, data); guest.Close() }()
		exit, err := s.Wait(Output{Stdout: io.Discard})
		if err != nil {
			exit.Message = err.Error()
		}
		if strings.ContainsAny(exit.Message, "\x1b\n\u009b") || len(exit.Message) > 4000 {
			t.Errorf("%q", exit.Message)
		}
	})
}

func TestMainProgramOutlivesItsClient(t *testing.T) {
	var log bytes.Buffer
	program := NewMain(&log)
	go func() {
		<-program.Attached()
		command := shell("stty -echo; stty size; read word; echo $word; exit 4")
		command.Terminal = &Size{}
		program.Finish(t.Context(), program.Run(command, nil))
	}()
	c := connectTo(t, &Server{Main: func(string) (*Main, error) { return program, nil }})
	ctx, leave := context.WithCancel(t.Context())
	first := readLines(must(c.Attach(ctx, &Size{5, 6})))()
	leave()
	s := must(c.Attach(t.Context(), nil))
	io.WriteString(s, "again\n")
	next := readLines(s)
	if got := first + "," + next() + "," + next(); got != "5 6,again,exit 4" || log.String() != "5 6\r\nagain\r\n" {
		t.Errorf("%q, and the log has %q", got, &log)
	}
}

func TestCopyReportsErrorsOfTheGuest(t *testing.T) {
	c := connectTo(t, &Server{})
	none := Copy{Path: filepath.Join(t.TempDir(), "none")}
	_, fromErr := c.CopyFrom(t.Context(), none, io.Discard)
	_, toErr := c.CopyTo(t.Context(), none, rand.Reader)
	for _, err := range []error{fromErr, toErr} {
		if !errors.As(err, new(Error)) {
			t.Error(err)
		}
	}
}

func TestNewClientReplacesStalledOne(t *testing.T) {
	program := NewMain(io.Discard)
	go func() {
		<-program.Attached()
		program.Finish(t.Context(), program.Run(shell("head -c 4000000 /dev/zero"), nil))
	}()
	c := connectTo(t, &Server{Main: func(string) (*Main, error) { return program, nil }})
	for stalled := must(c.Attach(t.Context(), nil)); len(stalled.stream.in) < window; {
		must(0, c.Ping(t.Context()))
	}
	must(must(c.Attach(t.Context(), nil)).Wait(Output{Stdout: io.Discard}))
}
