package agent

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/guest/archive"
)

// Server is the agent in a guest. Each field may be empty.
type Server struct {
	// Defaults has the environment, the directory and the user of programs.
	Defaults Command
	// Start starts a program in place of its own method.
	Start func(*exec.Cmd) error
	// Main is the program that clients attach to.
	Main *Main
	// Stop sends the stop signal to the main program, and kills it after a time.
	Stop func(grace time.Duration)
	// Restored updates the guest, and returns by how much it moved the clock.
	Restored func(Restored) (time.Duration, error)
	// Freezer freezes the file systems for a backup.
	Freezer Freezer
	// Secrets puts the guest's secrets in their places, and is called at most once.
	Secrets func([]Secret) error
	// SecretEnv waits for the secrets, and returns the variables that they add to Defaults.
	SecretEnv func() []string
	// Identity receives the arguments of Client.SetIdentity.
	Identity func(identity []byte, r Restored) error
	// Ready delays all other requests until it is closed. The other fields may change until then.
	Ready chan struct{}

	secretsOnce sync.Once
	secretsErr  error
}

// Serve serves one connection after another, until a read or a write fails. The error is io.EOF
// if no host is connected to the port.
func (s *Server) Serve(port io.ReadWriter) error {
	in := unescaper{bufio.NewReaderSize(port, 64<<10)}

	// Each hello ends the previous connection with errHello, and begins the next one.
	err := skipToHello(in, port)
	for errors.Is(err, errHello) {
		err = s.serveConn(in, port)
	}

	if err == nil || errors.Is(err, io.ErrUnexpectedEOF) {
		return io.EOF
	}
	return err
}

// skipToHello reads up to the first hello, and then returns errHello.
func skipToHello(in io.Reader, out io.Writer) error {
	if _, err := in.Read(make([]byte, 1)); err != nil {
		return err
	}

	// The host is connected to an earlier agent. An invalid frame makes it connect again.
	if _, err := out.Write(frame{kind: kindClose}.encode()); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, in)
	return err
}

// serveConn completes the handshake after a hello, and serves frames until the first error.
func (s *Server) serveConn(in io.Reader, out io.Writer) error {
	nonce := make([]byte, nonceSize)
	if _, err := io.ReadFull(in, nonce); err != nil {
		return err
	}
	if _, err := out.Write(nonce); err != nil {
		return err
	}

	c := newConn()
	writerDone := make(chan struct{})
	go func() {
		defer close(writerDone)
		c.writeFrames(out)
	}()
	defer func() {
		c.cancel(ErrClosed)
		<-writerDone // no frame of this connection may follow the next handshake
	}()

	for {
		f, err := readFrame(in, maxRequest)
		if err != nil {
			return err
		}
		if err := s.handleFrame(c, f); err != nil {
			return err
		}
	}
}

func (s *Server) handleFrame(c *conn, f frame) error {
	switch f.kind {
	case kindOpen:
		st, err := c.addStream(f.stream)
		if err != nil {
			return err
		}
		go s.serveStream(st, f.payload)
		return nil
	case kindClose:
		c.removeStream(f.stream)
		return nil
	default:
		return c.deliverFrame(f)
	}
}

func (s *Server) serveStream(st *stream, payload []byte) {
	res, err := s.handleRequest(st, payload)
	if err != nil {
		res = result{Error: Printable(err.Error())}
	}
	_ = st.send(kindResult, encodeJSON(res)) // fails only if the host has left
}

func (s *Server) handleRequest(st *stream, payload []byte) (result, error) {
	var req request
	if err := json.Unmarshal(payload, &req); err != nil {
		return result{}, err
	}

	// A guest from a template needs its identity to become ready, so that request can't wait.
	if req.Op == opIdentity && s.Identity != nil {
		return result{}, s.Identity(req.Identity, req.Restored)
	}
	if s.Ready != nil {
		<-s.Ready
		if st.ctx.Err() != nil { // the host has given up meanwhile
			return result{}, context.Cause(st.ctx)
		}
	}
	return s.runOperation(st, req)
}

var errNoMain = errors.New("only VMs with a container image have a main program")

// runOperation carries out a request. An operation whose field in s is nil counts as unsupported.
func (s *Server) runOperation(st *stream, req request) (result, error) {
	switch req.Op {
	case opPing:
		return result{}, nil
	case opExec:
		return result{Exit: s.runCommand(st, req.Command)}, nil
	case opSpawn:
		return result{Exit: s.spawnCommand(req.Command)}, nil
	case opProcesses:
		return result{}, sendProcesses(st)
	case opSockets:
		return result{Sockets: readSockets(os.DirFS("/"))}, nil
	case opPack:
		return result{}, sendArchive(st, req.Copy)
	case opUnpack:
		return result{}, receiveArchive(st, req.Copy)

	case opAttach:
		if s.Main == nil {
			return result{}, errNoMain
		}
		exit, err := s.Main.attach(st, req.Command.Terminal)
		return result{Exit: exit}, err
	case opSignal:
		if s.Main == nil {
			return result{}, errNoMain
		}
		return result{}, s.Main.signal(st.ctx, req.Signal)

	case opStop:
		if s.Stop != nil {
			s.Stop(time.Duration(req.GraceMS) * time.Millisecond)
			return result{}, nil
		}
	case opSecrets:
		if s.Secrets != nil {
			return result{}, s.receiveSecrets(st)
		}
	case opFreeze:
		if s.Freezer != nil {
			return result{}, s.freeze(st)
		}
	case opRestored:
		if s.Restored != nil {
			step, err := s.Restored(req.Restored)
			return result{StepMS: step.Milliseconds()}, err
		}
	}
	return result{}, fmt.Errorf("the agent does not support the operation %q", req.Op)
}

// sendArchive sends files of the guest as the data of a stream.
func sendArchive(st *stream, from Copy) error {
	w := bufio.NewWriterSize(streamWriter{st, kindData}, maxPayload)
	if err := archive.Pack(w, from.Path, from.FollowLink); err != nil {
		return err
	}
	return w.Flush()
}

// receiveArchive unpacks the data of a stream in the guest.
func receiveArchive(st *stream, to Copy) error {
	options := archive.Options{Directory: to.Directory, KeepOwners: to.KeepOwners, Privileged: true}
	return archive.Unpack(&streamReader{stream: st}, to.Path, options)
}

// startCommand returns a process, or nil and the reason.
func (s *Server) startCommand(c Command) (*process, Exit) {
	// Later variables override earlier ones: the defaults, the secrets, and then the command's own.
	if s.SecretEnv != nil {
		c.Env = slices.Concat(s.SecretEnv(), c.Env)
	}
	c.Env = slices.Concat(s.Defaults.Env, c.Env)
	c.Dir = cmp.Or(c.Dir, s.Defaults.Dir)
	c.User = cmp.Or(c.User, s.Defaults.User)
	c.Groups = s.Defaults.Groups

	p, err := startProcess(c, s.Start)
	if err != nil {
		return nil, startFailure(err)
	}
	return p, Exit{}
}

// runCommand runs a program that is connected to a stream. The program is killed if the stream ends first.
func (s *Server) runCommand(st *stream, c Command) Exit {
	p, failure := s.startCommand(c)
	if p == nil {
		return failure
	}
	stopWatching := context.AfterFunc(st.ctx, p.killGroup)
	defer stopWatching()

	_ = st.send(kindStarted, nil) // if the host has left, the program is killed
	go p.forwardInput(st)
	go p.forwardControls(st)
	return p.wait(streamWriter{st, kindData}, streamWriter{st, kindStderr})
}

// spawnCommand starts a program in the background, without input and output.
func (s *Server) spawnCommand(c Command) Exit {
	p, failure := s.startCommand(c)
	if p == nil {
		return failure
	}

	if !p.terminal { // closing a terminal would also close the output
		p.closeInput()
	}
	go p.wait(io.Discard, io.Discard)
	return Exit{}
}
