package blocks

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Copy is one file of a volume, with its label and its block servers.
type Copy struct {
	Host   Host
	Ledger *Ledger
	Label  *logv1.CopyLabel
	Key    []byte
	// Sectors is the desired size. The file grows at the start of a session or a stream.
	Sectors int
	// Desired is the newest desired state that the daemon has, or nil.
	Desired *logv1.DesiredReplication
	// Session is the running writer, or nil.
	Session *ReplicationSession
	// Error is the last failure of a mirror's file, until a stream succeeds.
	Error error
	// Saved has the versions that the copy has lost, the oldest first.
	Saved []SavedSector
	// Delay is the time that a slow disk takes for each message of a stream, and for each sync of a session.
	Delay time.Duration

	file      file
	receiver  *replica.Receiver // nil: none runs
	busyUntil int64             // the disk takes the next message at this time
	// mergesRegions makes the activity log of this copy crowded at its second region.
	mergesRegions bool
}

// NewCopy returns a copy with durable content.
func NewCopy(host Host, ledger *Ledger, label *logv1.CopyLabel, sectors int, content Content) *Copy {
	c := &Copy{
		Host:    host,
		Ledger:  ledger,
		Label:   label,
		Sectors: sectors,
		Key:     newKey(host),
	}
	// Half of the copies merge, so logs with regions of different sizes meet. A cold region must stay out of all logs.
	c.mergesRegions = ledger.ColdSectors == 0 && c.Key[0]%2 == 0
	c.file = file{
		owner:          c,
		history:        newHistory(content),
		sectors:        sectors,
		durableSectors: sectors,
	}
	return c
}

func newKey(host Host) (key []byte) {
	for range 4 {
		key = binary.LittleEndian.AppendUint64(key, host.Random().Uint64())
	}
	return key
}

// Content returns what a read of the file returns.
func (c *Copy) Content() Content { return c.file.newest() }

// MarkChanged ends the session, and makes the next one compare the whole file with each mirror. It must precede Replace.
func (c *Copy) MarkChanged() {
	c.KillBlockServers()

	whole := c.config()
	whole.Size = uint64(max(c.file.sectors, c.Sectors) * SectorBytes)
	c.Label = replica.MarkChanged(c.Label, whole)
}

// Replace ends the session, and gives the file durable content that no mirror gets. Until the next session opens, that
// counts as a write which was not acknowledged.
func (c *Copy) Replace(content Content) {
	if c.Session != nil {
		c.Session.Kill()
	}

	c.file.history = newHistory(content)
	c.file.isUnreadable = [MaxSectors]bool{}
	c.file.sectors = max(c.file.sectors, c.Sectors)
	c.file.durableSectors = c.file.sectors

	for sector, value := range content {
		c.Ledger.Permit(sector, value)
	}
	c.Ledger.OnChange()
}

func (c *Copy) config() replica.Config {
	sized := config
	sized.Size = uint64(c.file.sectors * SectorBytes)
	if c.mergesRegions {
		sized.MaxLogged = 1
	}
	return sized
}

// Fault returns the result of replica.Fault for the copy and its desired state.
func (c *Copy) Fault() (logv1.FileFault, error) {
	return replica.Fault(c.Label, c.Desired, uint64(c.file.sectors*SectorBytes))
}

// Update passes a desired state. An older one than Desired is ignored.
func (c *Copy) Update(o *logv1.DesiredReplication) {
	if c.Desired != nil && compareDesired(o, c.Desired) <= 0 {
		return
	}

	c.Desired = o
	if o.Writer {
		c.receiver = nil
		c.Error = nil
	}
	if s := c.Session; s != nil {
		s.call(func() { s.writer.Update(o) })
	}
}

// compareDesired sorts the older desired state first.
func compareDesired(a, b *logv1.DesiredReplication) int {
	return cmp.Or(cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.Version, b.Version))
}

// Report returns the copy's part of the host's inventory.
func (c *Copy) Report() *logv1.ReplicationReport {
	r := &logv1.ReplicationReport{Key: c.Key}
	if s := c.Session; s != nil {
		r.InSession = true
		r.Change = s.proposal
		r.Progress = s.writer.Progress()
		r.Healed = s.writer.Healed()
	}
	return r
}

// StopDaemon ends the receiver, and a session without a guest. The desired state is lost.
func (c *Copy) StopDaemon() {
	c.receiver = nil
	c.Desired = nil
	c.Error = nil
	if c.Session != nil && c.Session.Guest == nil {
		c.Session.Kill()
	}
}

// KillBlockServers ends the receiver and the session.
func (c *Copy) KillBlockServers() {
	c.receiver = nil
	if c.Session != nil {
		c.Session.Kill()
	}
}

// PowerOff ends the block servers, and loses the cache.
func (c *Copy) PowerOff() {
	c.StopDaemon()
	if c.Session != nil {
		c.Session.Kill()
	}
	c.file.powerOff()
}

// accept performs the handshake of a stream, and reports whether it has succeeded.
func (c *Copy) accept(s *stream) bool {
	if !c.expects(s) {
		return false
	}
	if c.receiver == nil {
		c.receiver = replica.NewReceiver(c.config(), &c.file, c.Label)
	}

	var err error
	s.receiver = c.receiver
	s.accepted, s.label, err = c.receiver.Accept(s.epoch, s.session.size)
	if err != nil {
		c.recordResult(err, false)
		return false
	}

	if !logv1.Equal(s.label, c.Label) {
		panic("blocks: the receiver's label is not the stored one")
	}
	c.Ledger.observer().StreamAccepted(c)
	return true
}

// expects reports whether the copy is a mirror whose desired state names the session and the epoch of a stream.
func (c *Copy) expects(s *stream) bool {
	isMirror := c.Desired != nil && !c.Desired.Writer && c.Session == nil
	if !isMirror {
		return false
	}

	keysMatch := bytes.Equal(s.peer.Key, c.Key) && bytes.Equal(c.Desired.SessionKey, s.session.key)
	return keysMatch && replica.CompareEpochs(c.Desired.Epoch, s.epoch) == 0
}

// recordResult updates Error after a call of the receiver.
func (c *Copy) recordResult(err error, isFlush bool) {
	diskFails := errors.Is(err, ErrIO) || errors.Is(err, ErrFull)
	diskWorks := err == nil && isFlush
	if (diskFails || diskWorks) && !errors.Is(c.Error, err) {
		c.Error = err
		c.Host.Changed()
	}
}
