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
	r := unescaper{bufio.NewReaderSize(port, 64<<10)}
	_, err := r.Read(make([]byte, 1))
	if err == nil {
		// The host is connected to an earlier agent. An invalid frame makes it connect again.
		if _, err = port.Write(frame{kind: kindClose}.encode()); err == nil {
			_, err = io.Copy(io.Discard, r)
		}
	}
	for errors.Is(err, errHello) {
		err = s.serveConn(r, port)
	}
	if err == nil || errors.Is(err, io.ErrUnexpectedEOF) {
		return io.EOF
	}
	return err
}

func (s *Server) serveConn(r io.Reader, w io.Writer) error {
	nonce := make([]byte, nonceSize)
	if _, err := io.ReadFull(r, nonce); err != nil {
		return err
	}
	if _, err := w.Write(nonce); err != nil {
		return err
	}
	c := newConn()
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.writeFrames(w)
	}()
	defer func() {
		c.cancel(ErrClosed)
		<-written // no frame of this connection may follow the next handshake
	}()
	for {
		f, err := readFrame(r, maxRequest)
		switch {
		case err != nil:
		case f.kind == kindOpen:
			var opened *stream
			if opened, err = c.addStream(f.stream); err == nil {
				go s.serveStream(opened, f.payload)
			}
		case f.kind == kindClose:
			c.removeStream(f.stream)
		default:
			err = c.deliverFrame(f)
		}
		if err != nil {
			return err
		}
	}
}

func (s *Server) serveStream(st *stream, payload []byte) {
	res, err := s.handleRequest(st, payload)
	if err != nil {
		res = result{Error: Printable(err.Error())}
	}
	_ = st.send(kindResult, encodeJSON(res)) // fails only if the host has left
}

func (s *Server) handleRequest(st *stream, payload []byte) (res result, err error) {
	var r request
	if err := json.Unmarshal(payload, &r); err != nil {
		return res, err
	}
	if r.Op == opIdentity && s.Identity != nil {
		return res, s.Identity(r.Identity, r.Restored)
	}
	if s.Ready != nil {
		<-s.Ready
		if st.ctx.Err() != nil {
			return res, context.Cause(st.ctx)
		}
	}
	switch {
	case r.Op == opPing:
	case r.Op == opExec:
		res.Exit = s.runCommand(st, r.Command)
	case r.Op == opSpawn:
		res.Exit = s.spawnCommand(r.Command)
	case (r.Op == opAttach || r.Op == opSignal) && s.Main == nil:
		err = errors.New("only VMs with a container image have a main program")
	case r.Op == opAttach:
		res.Exit, err = s.Main.attach(st, r.Command.Terminal)
	case r.Op == opSignal:
		err = s.Main.signal(st.ctx, r.Signal)
	case r.Op == opStop && s.Stop != nil:
		s.Stop(time.Duration(r.GraceMS) * time.Millisecond)
	case r.Op == opProcesses:
		var lines []byte
		if lines, err = encodeProcesses(os.DirFS("/")); err == nil {
			_, err = streamWriter{st, kindData}.Write(lines)
		}
	case r.Op == opSockets:
		res.Sockets = readSockets(os.DirFS("/"))
	case r.Op == opPack:
		w := bufio.NewWriterSize(streamWriter{st, kindData}, maxPayload)
		if err = archive.Pack(w, r.Copy.Path, r.Copy.FollowLink); err == nil {
			err = w.Flush()
		}
	case r.Op == opUnpack:
		err = archive.Unpack(&streamReader{stream: st}, r.Copy.Path, archive.Options{
			Directory: r.Copy.Directory, KeepOwners: r.Copy.KeepOwners, Privileged: true,
		})
	case r.Op == opSecrets && s.Secrets != nil:
		err = s.receiveSecrets(st)
	case r.Op == opFreeze && s.Freezer != nil:
		err = s.freeze(st)
	case r.Op == opRestored && s.Restored != nil:
		var step time.Duration
		step, err = s.Restored(r.Restored)
		res.StepMS = step.Milliseconds()
	default:
		err = fmt.Errorf("the agent does not support the operation %q", r.Op)
	}
	return res, err
}

// startCommand returns a process, or nil and the reason.
func (s *Server) startCommand(c Command) (*process, Exit) {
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

func (s *Server) runCommand(st *stream, c Command) Exit {
	p, exit := s.startCommand(c)
	if p == nil {
		return exit
	}
	defer context.AfterFunc(st.ctx, p.killGroup)()
	_ = st.send(kindStarted, nil) // if the host has left, the program is killed
	go p.forwardInput(st)
	go p.forwardControls(st)
	return p.wait(streamWriter{st, kindData}, streamWriter{st, kindStderr})
}
