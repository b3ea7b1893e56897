package blocks

// Witness is told what the block servers of a volume do to its files.
type Witness interface {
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

// noWitness is the Witness of a ledger that has none.
type noWitness struct{}

func (noWitness) Opening(*Copy)         {}
func (noWitness) Acknowledged(*Copy)    {}
func (noWitness) Closed(*Copy)          {}
func (noWitness) StreamAccepted(*Copy)  {}
func (noWitness) Overwriting(Overwrite) {}

func (l *Ledger) witness() Witness {
	if l.Witness == nil {
		return noWitness{}
	}
	return l.Witness
}
