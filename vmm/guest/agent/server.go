package agent

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/guest/archive"
)

// Server is the agent in a guest. Each field may be empty.
type Server struct {
	// Defaults has the environment, the directory and the user of programs in a guest without containers.
	Defaults Command
	// Containers has the environments of programs; nil: they run in the agent's own system.
	Containers Containers
	// Main returns the program of a container, to which clients attach.
	Main func(container string) (*Main, error)
	// Stop sends the stop signal to all main programs, and kills them after a time.
	Stop func(grace time.Duration)
	// Restored updates the guest, and returns by how much it moved the clock.
	Restored func(Restored) (time.Duration, error)
	// Freezer freezes the file systems for a backup.
	Freezer Freezer
	// Secrets puts the guest's secrets in their places, and is called at most once.
	Secrets func([]Secret) error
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

var (
	errNoMain       = errors.New("only VMs with a container image have a main program")
	errNoContainers = errors.New("only VMs with a container image have containers")
)

// runOperation carries out a request. An operation whose field in s is nil counts as unsupported.
func (s *Server) runOperation(st *stream, req request) (result, error) {
	switch req.Op {
	case opPing:
		return result{}, nil
	case opExec, opSpawn, opProcesses, opSockets, opPack, opUnpack:
		return s.runInEnvironment(st, req)
	case opAttach, opSignal:
		return s.runOnMain(st, req)

	case opStartContainer, opStopContainer, opWatch, opUsage, opOneOff, opSpawnOneOff:
		if s.Containers == nil {
			return result{}, errNoContainers
		}
		return s.runOnContainers(st, req)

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

func (s *Server) runOnMain(st *stream, req request) (result, error) {
	if s.Main == nil {
		return result{}, errNoMain
	}
	program, err := s.Main(req.Container)
	if err != nil {
		return result{}, err
	}

	if req.Op == opSignal {
		return result{}, program.signal(st.ctx, req.Signal)
	}
	exit, err := program.attach(st, req.Command.Terminal)
	return result{Exit: exit}, err
}

func (s *Server) findEnvironment(ctx context.Context, container string) (ExecEnvironment, error) {
	if s.Containers == nil {
		return ownSystem{s.Defaults}, nil
	}
	return s.Containers.Find(ctx, container)
}

func (s *Server) runInEnvironment(st *stream, req request) (result, error) {
	place, err := s.findEnvironment(st.ctx, req.Container)
	if err != nil {
		return result{}, err
	}

	switch req.Op {
	case opExec:
		return result{Exit: runCommand(st, req.Command, place)}, nil
	case opSpawn:
		return result{Exit: spawnCommand(req.Command, place, func() {})}, nil
	case opProcesses:
		return result{}, sendProcesses(st, place)
	case opPack, opUnpack:
		transfer := sendArchive
		if req.Op == opUnpack {
			transfer = receiveArchive
		}
		var omissions archive.Omissions
		err := place.WithFiles(func() error { return transfer(st, req.Copy, &omissions) })
		return result{LeftOut: omissions.List()}, err
	default: // opSockets
		dir, err := place.NetDir()
		if err != nil {
			return result{}, err
		}
		return result{Sockets: readSockets(os.DirFS(dir))}, nil
	}
}

// sendArchive sends files of the guest as the data of a stream.
func sendArchive(st *stream, from Copy, omissions *archive.Omissions) error {
	w := bufio.NewWriterSize(streamWriter{st, kindData}, maxPayload)
	if err := archive.Pack(w, from.Path, from.FollowLink, omissions.Add); err != nil {
		return err
	}
	return w.Flush()
}

// receiveArchive unpacks the data of a stream in the guest.
func receiveArchive(st *stream, to Copy, omissions *archive.Omissions) error {
	options := archive.Options{Directory: to.Directory, KeepOwners: to.KeepOwners, Privileged: true, LeftOut: omissions.Add}
	return archive.Unpack(&streamReader{stream: st}, to.Path, options)
}

// runCommand runs a program that is connected to a stream. The program is killed if the stream ends first.
func runCommand(st *stream, c Command, place ExecEnvironment) Exit {
	p, err := startProcess(c, place)
	if err != nil {
		return startFailure(err)
	}
	stopWatching := context.AfterFunc(st.ctx, p.killGroup)
	defer stopWatching()

	_ = st.send(kindStarted, nil) // if the host has left, the program is killed
	go p.forwardInput(st)
	go p.forwardControls(st)
	return p.wait(streamWriter{st, kindData}, streamWriter{st, kindStderr})
}

// spawnCommand starts a program in the background, without input and output. ended is called after its end or its failure.
func spawnCommand(c Command, place ExecEnvironment, ended func()) Exit {
	p, err := startProcess(c, place)
	if err != nil {
		ended()
		return startFailure(err)
	}

	if !p.terminal { // closing a terminal would also close the output
		p.closeInput()
	}
	go func() {
		p.wait(io.Discard, io.Discard)
		ended()
	}()
	return Exit{}
}
