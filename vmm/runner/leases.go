package runner

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
)

// leases are this host's lease pages, one per epoch and length. A page is deleted only on an order,
// which names no page that a shim uses. A shim that has a page mapped would never see its successor.
type leases struct {
	dir   string
	pages map[string]*lease.Page // by path; used only in Host.hostQueue
	log   *slog.Logger
}

// pagePath returns the path of the page for an epoch and a lease length. For ms 0, which means no
// lease, it returns "".
func (l *leases) pagePath(host shim.Host, ms uint32) string {
	if ms == 0 {
		return ""
	}
	return filepath.Join(l.dir, shim.PageName(shim.Page{Host: host, Lease: uint64(ms) * 1e6}))
}

// listPages returns the pages of all epochs of this boot.
func (l *leases) listPages() (all []shim.Page, err error) {
	files, err := os.ReadDir(l.dir)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if filepath.Ext(f.Name()) != ".lease" {
			continue
		}
		p, err := lease.Watch(filepath.Join(l.dir, f.Name()))
		if err != nil {
			l.log.Warn("failed to read a lease page", "page", f.Name(), "err", err)
			continue
		}
		if page, err := p.Load(); err == nil {
			all = append(all, page)
		}
		p.Close()
	}
	return all, nil
}

// extendAll raises the deadlines, and reports whether a page had already expired. The core may have
// missed that, for example while the daemon was down.
func (l *leases) extendAll(host shim.Host, all []vmm.Lease) (lapsed bool) {
	for _, x := range all {
		path := l.pagePath(host, x.Length)
		err := l.extendOne(path, host, x)
		if errors.Is(err, lease.ErrLapsed) {
			lapsed = true
			l.log.Debug("not extending an expired lease", "page", path)
		} else if err != nil {
			l.log.Error("failed to extend a lease: its VMs will end", "page", path, "err", err)
		}
	}
	return lapsed
}

func (l *leases) extendOne(path string, host shim.Host, x vmm.Lease) error {
	if x.Length == 0 || x.Deadline <= 0 {
		return errors.New("the lease has no length or no deadline")
	}
	p := l.pages[path]
	if p == nil {
		var err error
		p, err = lease.Create(l.dir, shim.Page{Host: host, Lease: uint64(x.Length) * 1e6, Deadline: uint64(x.Deadline)})
		if err != nil {
			return err
		}
		l.pages[path] = p
	}
	return p.Extend(uint64(x.Deadline))
}

// deletePages deletes the pages of an epoch with the given lengths.
func (l *leases) deletePages(host shim.Host, lengths []uint32) {
	for _, ms := range lengths {
		path := l.pagePath(host, ms)
		if p := l.pages[path]; p != nil {
			p.Close()
			delete(l.pages, path)
		}
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			l.log.Warn("failed to delete an unused lease page", "page", path, "err", err)
		}
	}
}

func (l *leases) close() {
	for _, p := range l.pages {
		p.Close()
	}
}

// isPageExpired reports whether the page's deadline has passed.
func isPageExpired(path string) bool {
	p, err := lease.Watch(path)
	if err != nil {
		return false
	}
	defer p.Close()
	page, err := p.Load()
	return err == nil && lease.Now() >= page.Deadline
}
