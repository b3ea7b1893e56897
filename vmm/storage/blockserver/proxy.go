package blockserver

import (
	"errors"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// proxy is the role for a volume without copies. It passes each request to the file, and exists only so that a backup can
// capture the disk: Linux does not report which blocks of a file a hypervisor writes.
//
// For everything else, the instance still counts as the writer of the file. So a proxy needs no label, desired state or daemon.
type proxy struct {
	process *process

	mu      sync.Mutex
	changed sync.Cond // a capture may have released the writes
	file    watchedFile
}

// openSource returns the file of a proxy, or nil for another role.
func openSource(opts options) (*os.File, error) {
	if opts.Source == "" {
		return nil, nil
	}
	return os.OpenFile(opts.Source, os.O_RDWR|unix.O_NOFOLLOW, 0)
}

func newProxy(process *process, source *os.File, size uint64, hypervisor device) *proxy {
	p := &proxy{process: process, file: watchedFile{copyFile: &copyFile{disk: vfs.OSFile{File: source}}, size: size}}
	p.changed.L = &p.mu
	go func() { process.end(p.serveRequests(hypervisor)) }()
	return p
}

func (p *proxy) begin(command, []*os.File) error { return errors.New("a proxy has no copy") }
func (p *proxy) update(command)                  {}
func (p *proxy) daemonLeft()                     {}
func (p *proxy) close()                          { p.process.end(nil) }

func (p *proxy) withFile(use func(*watchedFile)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	use(&p.file)
	p.changed.Broadcast()
}

// serveRequests answers in the same order as a session does.
func (p *proxy) serveRequests(hypervisor device) error {
	waiting := make(waitingRequests, maxWaiting)
	scratch := make([]byte, nbd.MaxData)
	for {
		request, err := hypervisor.Next()
		if err != nil {
			return err
		}

		switch request.Command {
		case nbd.Read:
			p.serveRead(hypervisor, request, scratch[:request.Length], waiting)
		case nbd.Write, nbd.WriteZeroes, nbd.Flush:
			p.serveWriteOrFlush(hypervisor, request, waiting)
		default:
			hypervisor.Reply(request, nbd.EINVAL, nil)
		}
	}
}

func (p *proxy) serveRead(hypervisor device, request nbd.Request, cached []byte, waiting waitingRequests) {
	if p.file.readCached(cached, request.Offset) {
		hypervisor.Reply(request, nbd.OK, cached)
		return
	}

	waiting.run(func() {
		data := make([]byte, request.Length)
		err := p.file.readAt(data, request.Offset)
		if err != nil {
			data = nil
		}
		hypervisor.Reply(request, errnoOf(err), data)
	})
}

func (p *proxy) serveWriteOrFlush(hypervisor device, request nbd.Request, waiting waitingRequests) {
	err := p.write(request)
	needsSync := request.Command == nbd.Flush || request.FUA
	if err != nil || !needsSync {
		hypervisor.Reply(request, errnoOf(err), nil)
		return
	}
	waiting.run(func() { hypervisor.Reply(request, errnoOf(p.file.Sync()), nil) })
}

func (p *proxy) write(request nbd.Request) error {
	if request.Length == 0 {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for p.file.holdsWrites() {
		p.changed.Wait()
	}
	return p.file.Write(request.Offset, request.Length, request.Data)
}
