package client

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
)

// Verb is the type of a client operation.
type Verb uint8

// The operations of clients.
const (
	Create Verb = iota + 1
	Get
	List
	StaleGet
	Start
	Stop
	Restart
	Delete
	Update
	Rollback
	PauseVM
	ResumeVM
	MigrateVM // live migration to any suitable host
	CancelMigration
	MigrateOffline
	RestoreSnapshot // restores the VM's snapshot
	CloneVM         // from the snapshot of another VM
	Restored        // not a request: marks a VM that a restored backup contains
	AddNode
	Cordon
	Uncordon
	Promote
	Demote
	Drain
	RemoveNode
	RemoveLostNode
	ConfirmOff
	SetSettings
	Readmit
	Announce // registers a file, with the name as its content
	CreateNetwork
	CreateVolume // the name is vol0:1024
	GrowVolume
	DeleteVolume
	CreateSnapshot // of a VM
	DeleteSnapshot
	BeginSession
	RenewSession
	EndSession
	SessionSnapshot
	SessionVolume
	Explore // any operation, named by its field in logv1.Command
	Access  // about users and tokens, or with a credential
)

var verbNames = [...]string{
	"?", "Create", "Get", "List", "StaleGet", "Start", "Stop", "Restart", "Delete", "Update", "Rollback", "PauseVM",
	"ResumeVM", "MigrateVM", "CancelMigration", "MigrateOffline", "RestoreSnapshot", "CloneVM", "Restored", "AddNode",
	"Cordon", "Uncordon", "Promote", "Demote", "Drain", "RemoveNode", "RemoveLostNode", "ConfirmOff",
	"SetSettings", "Readmit", "Announce", "CreateNetwork", "CreateVolume", "GrowVolume", "DeleteVolume", "CreateSnapshot",
	"DeleteSnapshot", "BeginSession", "RenewSession", "EndSession",
	"SessionSnapshot", "SessionVolume", "Explore", "Access",
}

func (v Verb) String() string { return verbNames[v] }

// IsRead reports whether the operation only reads VMs.
func (v Verb) IsRead() bool { return v == Get || v == List || v == StaleGet }

// Operation is one line of a client's history.
type Operation struct {
	Client int
	Verb   Verb
	Name   string
	Spec   *blixardv1.VMSpec

	Settings *logv1.Settings // of SetSettings

	Call int64
	// Return is 0 while the operation is open, and stays 0 if its outcome is unknown.
	Return     int64
	Unknown    bool
	Machine    *world.Machine // of AddNode
	anyName    bool           // of AddNode
	node       uint64         // of RemoveLostNode and ConfirmOff: the id that the name stood for
	Off        bool           // of RemoveLostNode: the machine is confirmed to be off
	Evict      bool           // of RemoveLostNode: the node may respond
	Epoch      uint64         // of ConfirmOff
	Drain      *logv1.DrainOp
	Command    *logv1.Command // of Explore
	session    uint64         // the session that the operation uses or has created
	Key        string         // principal and request id of a mutation
	Condition  Condition
	invitation string // of AddNode: the hash of its token
	nodeKey    string // of AddNode: the machine's key; empty for a new one

	// The result.
	Error    *logv1.Error
	VM       *logv1.VM // nil if the response has no VM
	Node     *logv1.Node
	Snapshot *logv1.VMSnapshot
	VMs      []*logv1.VM // of a List
	Revision uint64
	items    []*logv1.SessionItem // of the session in the response
}

func (op *Operation) String() string {
	s := operationStart{op}.String()
	switch {
	case !op.Ended():
		return s
	case op.Unknown:
		return s + " -> unknown"
	case op.Error != nil:
		return s + " -> " + op.Error.GetCode().String() + ": " + op.Error.GetMessage()
	case op.Verb == List:
		return s + fmt.Sprintf(" -> %d VMs at %d", len(op.VMs), op.Revision)
	case op.VM != nil:
		return s + fmt.Sprintf(" -> uid %s run %t/%d paused %t spec %d deleting %t at %d",
			op.VM.Uid, op.VM.Run, op.VM.RunGeneration, op.VM.Paused, op.VM.SpecGeneration, op.VM.Deleting, op.Revision)
	}
	return s + fmt.Sprintf(" -> none at %d", op.Revision)
}

// Ended reports whether the client has a response or has given up.
func (op *Operation) Ended() bool { return op.Return != 0 || op.Unknown }

// succeeded reports whether an operation that has ended was answered without an error.
func (op *Operation) succeeded() bool { return !op.Unknown && op.Error == nil }

// operationStart prints an operation without its result.
type operationStart struct{ op *Operation }

func (b operationStart) String() string {
	line := fmt.Sprintf("client %d: %s %s", b.op.Client, b.op.Verb, b.op.Name)
	if b.op.Verb == RemoveLostNode { // so that one search finds each removal
		line += " (a RemoveNode)"
	}
	return line
}

func (op *Operation) recordResult(reply *core.Reply) {
	switch {
	case reply.View != nil && op.Verb == List:
		op.Revision = reply.View.Revision()
		reply.View.VMs("", func(vm *logv1.VM) bool {
			op.VMs = append(op.VMs, vm)
			return true
		})
	case reply.View != nil:
		op.Revision = reply.View.Revision()
	case reply.VMDetails != nil:
		op.Revision = reply.VMDetails.Revision
		op.VM = reply.VMDetails.VM
	default:
		op.Error = reply.Response.GetError()
		op.Revision = reply.Response.GetRevision()
		op.VM = reply.Response.GetVm()
		op.Node = reply.Response.GetNode()
		op.Snapshot = reply.Response.GetSnapshot()
		op.items = reply.Response.GetSession().GetItems()
		if op.session == 0 {
			op.session = reply.Response.GetSession().GetId()
		}
	}

	if op.VM != nil {
		op.VM = proto.CloneOf(op.VM)
	}
}

// OpName returns the name of the field that has the operation of a command, such as create_vm.
func OpName(cmd *logv1.Command) string {
	m := cmd.ProtoReflect()
	field := m.WhichOneof(m.Descriptor().Oneofs().ByName("op"))
	return string(field.Name())
}

// ParseVerb returns the verb with a name, and reports whether it exists.
func ParseVerb(name string) (Verb, bool) {
	v := slices.Index(verbNames[:], name)
	return Verb(v), v >= int(Create)
}
