package mirrors

import (
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
)

// The events of blocks.Observer.
type (
	// Opening precedes the first read of a session.
	Opening struct {
		world.External
		Name, UID string
		Writer    *blocks.Copy
	}
	// Acknowledged follows a flush that has made new writes durable.
	Acknowledged struct {
		world.External
		Name, UID string
		Writer    *blocks.Copy
	}
	// Closed follows the clean end of a session.
	Closed struct {
		world.External
		Name, UID string
		Writer    *blocks.Copy
	}
	// StreamAccepted follows the handshake of a mirror.
	StreamAccepted struct {
		world.External
		Mirror *blocks.Copy
	}
	// Overwriting precedes a change of a sector that is not a write of the file's own guest.
	Overwriting struct {
		world.External
		Name, UID string
		blocks.Overwrite
	}
)

// observer passes what happens to the copies of one volume on to the simulated world (blocks.Observer).
type observer struct {
	w         *world.World
	name, uid string
}

func (t observer) Opening(writer *blocks.Copy) {
	world.Emit(t.w, Opening{Name: t.name, UID: t.uid, Writer: writer})
}

func (t observer) Acknowledged(writer *blocks.Copy) {
	world.Emit(t.w, Acknowledged{Name: t.name, UID: t.uid, Writer: writer})
}

func (t observer) Closed(writer *blocks.Copy) {
	world.Emit(t.w, Closed{Name: t.name, UID: t.uid, Writer: writer})
}

func (t observer) StreamAccepted(mirror *blocks.Copy) {
	world.Emit(t.w, StreamAccepted{Mirror: mirror})
}

func (t observer) Overwriting(o blocks.Overwrite) {
	world.Emit(t.w, Overwriting{Name: t.name, UID: t.uid, Overwrite: o})
}
