package bolt

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/bbolt"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Options configures a Disk.
type Options struct {
	// Wrote is called when batches have become durable: all up to its Seq. Wrote is
	// called in order, by one goroutine, and may call Write but not Close.
	Wrote func(core.Wrote)
	// Failed is called at most once, by the same goroutine, when a write fails. Batches that Wrote
	// has not reported may or may not be stored. Nothing is written afterwards.
	Failed func(error)
	// Took, if set, is called by the same goroutine with the duration of each write.
	Took func(time.Duration)
	// LockWait is how long to wait for another process to release the file (default 1 s). After a
	// restart, the old process may still be exiting.
	LockWait time.Duration

	// Reserve is disk space that the file holds for its next transactions, in bytes.
	// The reserve is useless on ZFS, which writes each change elsewhere, and on btrfs after a snapshot.
	Reserve int64

	// Machine is nil, except in the simulator.
	Machine *Env

	// tune changes bbolt's options, in benchmarks.
	tune func(*bbolt.Options)
	// gate is called before and after every commit, in tests. Returning false simulates a crash.
	gate func(crashPoint) bool
}

func (o Options) bbolt() *bbolt.Options {
	b := &bbolt.Options{
		// A stored free list would be rewritten with every commit. Open reads everything anyway,
		// and rebuilds it.
		NoFreelistSync: true,
		// The same writes make the same file, as far as bbolt can.
		FreelistType: bbolt.FreelistArrayType,
		// Address space, not memory: growing below this needs no new mapping.
		InitialMmapSize: 1 << 30,
		NoStatistics:    true,
	}
	if o.tune != nil {
		o.tune(b)
	}
	return b
}

// Open opens or creates the disk at path, and returns its content. Errors wrap ErrCorrupt,
// ErrUnknownFormat, ErrInUse, or an error of the operating system. A rejected file is not changed.
//
// Records on the same page share memory. Copy a small record before keeping it for long.
func Open(path string, opts Options) (*Disk, core.DiskContents, error) {
	d, image, err := openDisk(path, opts)
	if err != nil {
		return nil, core.DiskContents{}, fmt.Errorf("bolt: open %s: %w; %s", path, err, adviceFor(err))
	}
	go d.writeLoop()
	return d, image, nil
}

// largestFolio is the most bytes that Linux caches as one unit, with pages of 4 KiB. It drops only whole units.
const largestFolio = 2 << 20

// openDisk is Open without the writing goroutine, and without the advice in errors.
func openDisk(path string, opts Options) (_ *Disk, _ core.DiskContents, err error) {
	opts.Machine = cmp.Or(opts.Machine, realMachine)
	if err := ensureDatabase(opts.Machine, path); err != nil {
		return nil, core.DiskContents{}, err
	}

	f, err := opts.Machine.FS.Open(path, 0)
	if err != nil {
		return nil, core.DiskContents{}, err
	}
	defer func() {
		if err != nil {
			releaseFile(f)
		}
	}()
	if err := lockFile(f, opts.LockWait); err != nil {
		return nil, core.DiskContents{}, err
	}

	info, err := f.Info()
	if err != nil {
		return nil, core.DiskContents{}, err
	}
	if !info.IsRegular {
		return nil, core.DiskContents{}, errors.New("the path is not a regular file")
	}

	// The last process may have ended before its syncs, and the node must not rely on anything that a power cut can undo.
	if err := opts.Machine.FS.SyncDir(filepath.Dir(path)); err != nil {
		return nil, core.DiskContents{}, err
	}
	if err := f.Sync(); err != nil {
		return nil, core.DiskContents{}, err
	}

	// After a failed sync, only the cache may have the newest meta page. The pages that it refers to were synced before it.
	f.DropCache(0, largestFolio)
	image, found, err := loadImage(f, info.Size)
	if err != nil {
		return nil, core.DiskContents{}, err
	}

	d := &Disk{path: path, opts: opts, file: f, summaries: found, done: make(chan struct{})}
	image, err = d.attach(image)
	if err != nil {
		d.wal.close()
		return nil, core.DiskContents{}, err
	}

	d.wake = sync.NewCond(&d.mu)
	d.reserveSpace()
	return d, image, nil
}

// ensureDatabase creates an empty database at path, unless a file exists there.
func ensureDatabase(machine *Env, path string) error {
	err := machine.FS.Find(path)
	if !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := createDatabase(machine, path); err != nil {
		return fmt.Errorf("create the file: %w", err)
	}
	return nil
}

// attach opens the write-ahead log and bbolt. The result is the image of the last checkpoint with the log's operations.
func (d *Disk) attach(checkpointed core.DiskContents) (_ core.DiskContents, err error) {
	if id := d.summaries.checkpoint; id != withoutWAL {
		d.wal, err = openWAL(d.opts.Machine, d.path+walSuffix, id)
		if err != nil {
			return core.DiskContents{}, err
		}
	}
	d.db, err = openBolt(d.file, d.opts)
	if err != nil {
		return core.DiskContents{}, err
	}

	if len(d.wal.ops) == 0 {
		return checkpointed, nil
	}
	return d.replayWAL()
}

// openBolt hands the open, locked and checked file to bbolt. The lock belongs to
// the open file, so bbolt gets it at once.
func openBolt(f vfs.File, opts Options) (db *bbolt.DB, err error) {
	defer recoverFault(&err)()
	mappable, err := opts.Machine.Mappable(f)
	if err != nil {
		return nil, err
	}

	boltOpts := opts.bbolt()
	boltOpts.OpenFile = func(string, int, os.FileMode) (*os.File, error) { return mappable, nil }
	boltOpts.Timeout = time.Second
	return bbolt.Open(mappable.Name(), 0, boltOpts)
}

// recoverFault converts a panic to an error. This includes faults of the mapped file, after a bad sector
// or a truncation. Use it as "defer recoverFault(&err)()".
func recoverFault(err *error) func() {
	before := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(before)
		if p := recover(); p != nil {
			*err = fmt.Errorf("%w: %v", errPanic, p)
		}
	}
}

// errPanic means that bbolt may still hold its locks, and must not be called again.
var errPanic = errors.New("bbolt can't open the file")

// lockFile takes the exclusive lock that bbolt also uses.
func lockFile(f vfs.File, wait time.Duration) error {
	if wait == 0 {
		wait = time.Second
	}

	const retryInterval = 20 * time.Millisecond
	deadline := time.Now().Add(wait)
	for {
		err := f.TryLock()
		switch {
		case err == nil:
			return nil
		case errors.Is(err, syscall.EWOULDBLOCK):
			if time.Now().After(deadline) {
				return ErrInUse
			}
		case !errors.Is(err, syscall.EINTR):
			return fmt.Errorf("lock the file: %w", err)
		}
		time.Sleep(retryInterval)
	}
}

// releaseFile unlocks and closes a file. Closing alone would keep the lock while bbolt has the file
// mapped.
func releaseFile(f vfs.File) {
	f.Unlock()
	_ = f.Close() // the file was not used, or has failed already
}

// createDatabase makes an empty database beside path and links it there once it is
// complete and durable. createDatabase never replaces a file: of two processes that create
// at once, the second finds the file of the first. The caller syncs the directory.
func createDatabase(machine *Env, path string) error {
	files := machine.FS
	name := fmt.Sprintf("%s.new-%x", path, machine.Random())
	f, err := files.Open(name, os.O_CREATE|os.O_EXCL)
	if err != nil {
		return err
	}
	defer func() { _ = files.Remove(name) }() // a leftover does no harm

	overwriteInPlace(f)
	if err := formatDatabase(machine, f); err != nil {
		return err
	}
	if err := files.Link(name, path); err != nil && !errors.Is(err, os.ErrExist) {
		if files.Find(path) != nil {
			return err
		}
		return nil // another process has created the database, and may have removed our temporary file
	}

	// Other temporary files are from crashes, or from processes that have lost the race.
	entries, _ := files.ReadDir(filepath.Dir(path)) // a leftover does no harm
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name, filepath.Base(path)+".new-") {
			_ = files.Remove(filepath.Join(filepath.Dir(path), entry.Name))
		}
	}
	return nil
}

// formatDatabase writes an empty database into an empty file, and closes the file.
func formatDatabase(machine *Env, f vfs.File) (err error) {
	defer recoverFault(&err)()
	db, err := openBolt(f, Options{Machine: machine})
	if err != nil {
		return err
	}

	tx, err := db.Begin(true)
	if err != nil {
		return errors.Join(err, db.Close())
	}
	if err := createBuckets(tx); err != nil {
		return errors.Join(err, tx.Rollback(), db.Close())
	}
	return errors.Join(machine.Commit(tx), db.Close())
}

// createBuckets creates the empty tables, and the bucket with the version and the summaries.
func createBuckets(tx *bbolt.Tx) error {
	for table := range core.Table(core.Tables) {
		if _, err := tx.CreateBucket(bucketName(table)); err != nil {
			return err
		}
	}

	own, err := tx.CreateBucket(ownBucket)
	if err != nil {
		return err
	}
	storedVersion, _ := sealValue(ownTable, versionKey, binary.BigEndian.AppendUint32(nil, version))
	if err := own.Put(versionKey, storedVersion); err != nil {
		return err
	}
	var empty summaries
	return empty.put(own)
}
