package executor

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// leases are this host's lease pages, one per epoch and length. A page is deleted only by an action,
// which names no page that a shim uses. A shim that has a page mapped would never see its successor.
type leases struct {
	dir   string
	pages map[string]*lease.Page // by path; used only in Host.leaseQueue
	log   *slog.Logger
}

// pagePath returns the path of the page for an epoch and a lease length. For ms 0, which means no
// lease, it returns "".
func (l *leases) pagePath(host shim.Host, ms uint32) string {
	return vmrecord.PagePath(l.dir, host, ms)
}

// nanosPerMs converts the lease lengths of actions, in milliseconds, to those of pages.
const nanosPerMs = 1_000_000

// listPages returns the pages of all epochs of this boot.
func (l *leases) listPages() ([]shim.Page, error) {
	files, err := os.ReadDir(l.dir)
	if err != nil {
		return nil, err
	}

	var pages []shim.Page
	for _, file := range files {
		if filepath.Ext(file.Name()) != ".lease" {
			continue
		}
		mapped, err := lease.Watch(filepath.Join(l.dir, file.Name()))
		if err != nil {
			l.log.Warn("failed to read a lease page", "page", file.Name(), "err", err)
			continue
		}
		if page, err := mapped.Load(); err == nil {
			pages = append(pages, page)
		}
		_ = mapped.Close() // it was only read
	}
	return pages, nil
}

// extendAll raises the deadlines.
func (l *leases) extendAll(host shim.Host, grants []vmm.Lease) {
	for _, grant := range grants {
		path := l.pagePath(host, grant.Length)
		if err := l.extendOne(path, host, grant); err != nil {
			l.log.Error("failed to extend a lease: its VMs will be suspended or killed", "page", path, "err", err)
		}
	}
}

// extendOne raises the deadline of one page, which is created if necessary.
func (l *leases) extendOne(path string, host shim.Host, grant vmm.Lease) error {
	if grant.Length == 0 || grant.Deadline <= 0 {
		return errors.New("the lease has no length or no deadline")
	}
	deadline := uint64(grant.Deadline)

	if l.pages[path] == nil {
		page, err := lease.Create(l.dir, shim.Page{Host: host, Lease: uint64(grant.Length) * nanosPerMs, Deadline: deadline})
		if err != nil {
			return err
		}
		l.pages[path] = page
	}
	l.pages[path].Extend(deadline)
	return nil
}

// deletePages deletes the pages of an epoch with the given lengths.
func (l *leases) deletePages(host shim.Host, lengths []uint32) {
	for _, ms := range lengths {
		path := l.pagePath(host, ms)
		if page := l.pages[path]; page != nil {
			_ = page.Close() // the file is deleted next
			delete(l.pages, path)
		}
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			l.log.Warn("failed to delete an unused lease page", "page", path, "err", err)
		}
	}
}

func (l *leases) close() {
	for _, page := range l.pages {
		_ = page.Close() // a page is shared memory, so the shims have seen each write
	}
}

// readPage returns the present content of a lease page.
func readPage(path string) (shim.Page, error) {
	mapped, err := lease.Watch(path)
	if err != nil {
		return shim.Page{}, err
	}
	defer mapped.Close()
	return mapped.Load()
}
