package blocks

// Observer is told what the block servers of a volume do to its files.
type Observer interface {
	// Opening precedes the first read of a session, and the comparison of its content with the ledger.
	Opening(writer *Copy)
	// Acknowledged follows a flush that has made new writes durable.
	Acknowledged(writer *Copy)
	// Closed follows the clean end of a session that was open.
	Closed(writer *Copy)
	// StreamAccepted follows the handshake of a mirror.
	StreamAccepted(mirror *Copy)
	// Overwriting precedes each change of a sector, except by the guest on the writer's host.
	Overwriting(Overwrite)
}

// Overwrite is a sector that gets the value of another copy.
type Overwrite struct {
	Target *Copy
	// Source is the session of the stream, which may have ended. It is nil if the target is the writer.
	Source   *ReplicationSession
	Sector   int
	Old, New uint32
}

// noObserver is the Observer of a ledger that has none.
type noObserver struct{}

func (noObserver) Opening(*Copy)         {}
func (noObserver) Acknowledged(*Copy)    {}
func (noObserver) Closed(*Copy)          {}
func (noObserver) StreamAccepted(*Copy)  {}
func (noObserver) Overwriting(Overwrite) {}

func (l *Ledger) observer() Observer {
	if l.Observer == nil {
		return noObserver{}
	}
	return l.Observer
}
