package cluster

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The operator sets pins for the whole cluster. Nix silently discards a lock that does not match the
// references, and each host would then build something different. So the command checks the lock
// against the references.

type pinsCmd struct {
	Show pinsShowCmd `cmd:"" default:"withargs" help:"Show the flake inputs."`
	Set  pinsSetCmd  `cmd:"" help:"Change the flake inputs for VMs that are created or updated later."`
}

type pinsShowCmd struct {
	Stale bool `help:"Read the local state of the server, which may lag behind."`
}

func (c *pinsShowCmd) Run(s *session.Session) error {
	r, err := s.API.Cluster.GetPins(s.Context(), &blixardv1.GetPinsRequest{Stale: c.Stale})
	if err != nil {
		return err
	}
	return showPins(s, r)
}

func showPins(s *session.Session, p *blixardv1.Pins) error {
	t := output.Table{Head: []string{"INPUT", "FROM"}}
	for _, i := range listPins(p) {
		from := i.ref
		if i.isDefault {
			from += " (the default)"
		}
		t.AddRow(i.name, i.name, from)
	}
	if l := p.GetLock(); l != nil {
		t.Notes = append(t.Notes, fmt.Sprintf("Locked by sha256:%s (%s).", l.GetDigest(), output.Bytes(l.GetSizeBytes())))
	} else {
		t.Notes = append(t.Notes, "Not locked: the first build of each VM locks the newest versions for that VM. "+
			"'blixard cluster pins set --lock FILE' locks them for all VMs.")
	}
	return s.Print(p, t)
}

// pin is one input of the generated flakes.
type pin struct {
	name, ref string
	isDefault bool
}

func listPins(p *blixardv1.Pins) []pin {
	list := []pin{
		{"nixpkgs", cmp.Or(p.GetNixpkgs(), nixflake.DefaultNixpkgs), p.GetNixpkgs() == ""},
		{"flake-parts", cmp.Or(p.GetFlakeParts(), nixflake.DefaultFlakeParts), p.GetFlakeParts() == ""},
		{"microvm", cmp.Or(p.GetMicrovm(), nixflake.DefaultMicrovm), p.GetMicrovm() == ""},
		{"blixard-modules", p.GetModules(), p.GetModules() == ""},
	}
	if p.GetModules() == "" {
		list[3].ref = "the modules of the building host"
	}
	return list
}

// pinsSetCmd changes the given pins. An empty reference restores the default.
type pinsSetCmd struct {
	File           string  `short:"f" placeholder:"FILE" help:"${pins_file_help}" predictor:"file"`
	Nixpkgs        *string `placeholder:"FLAKE" help:"Flake reference of nixpkgs (default: its unstable branch)."`
	FlakeParts     *string `placeholder:"FLAKE" help:"Flake reference of flake-parts."`
	Microvm        *string `placeholder:"FLAKE" help:"Flake reference of microvm.nix."`
	BlixardModules *string `placeholder:"FLAKE" help:"Flake reference of Blixard's modules (default: those of the building daemon)."`
	Lock           *string `placeholder:"FILE" help:"flake.lock file for these inputs. If empty, the first build of a VM locks them." predictor:"file"`
}

func (c *pinsSetCmd) Run(s *session.Session) error {
	if *c == (pinsSetCmd{}) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "nothing to change",
			Next: "use references such as --nixpkgs github:NixOS/nixpkgs/nixos-25.11, --lock FILE, or -f FILE for all pins",
		}
	}
	if c.File != "" && *c != (pinsSetCmd{File: c.File}) {
		return failure.Usagef("-f replaces all pins, and cannot be combined with other flags")
	}
	d := &draft.VM{}
	pins := &blixardv1.Pins{}
	if c.File != "" {
		if err := draft.ReadMessage(c.File, s.In, d, pins); err != nil {
			return err
		}
	}
	if c.File == "" {
		r, err := s.API.Cluster.GetPins(s.Context(), &blixardv1.GetPinsRequest{})
		if err != nil {
			return err
		}
		pins = r
		c.applyFlags(d, pins)
	}
	if err := d.ResolveImages(s); err != nil {
		return err
	}
	if pins.Lock != nil {
		lock, err := downloadImage(s, pins.Lock)
		if err != nil {
			return fmt.Errorf("cannot compare the lock with the references: %w", err)
		}
		if err := checkLock(lock, pins); err != nil {
			return err
		}
	}
	return s.RunChange(func(id string) error {
		r, err := s.API.Cluster.SetPins(s.Context(), &blixardv1.SetPinsRequest{RequestId: id, Pins: pins})
		if err != nil {
			return err
		}
		return showPins(s, r)
	})
}

func (c *pinsSetCmd) applyFlags(d *draft.VM, p *blixardv1.Pins) {
	draft.SetIfGiven(&p.Nixpkgs, c.Nixpkgs)
	draft.SetIfGiven(&p.FlakeParts, c.FlakeParts)
	draft.SetIfGiven(&p.Microvm, c.Microvm)
	draft.SetIfGiven(&p.Modules, c.BlixardModules)
	switch {
	case c.Lock == nil:
	case *c.Lock == "":
		p.Lock = nil
	default:
		p.Lock = d.Refer("--lock", *c.Lock, draft.Lock)
	}
}

// downloadImage reads a small image into memory, and verifies its digest.
func downloadImage(s *session.Session, a *blixardv1.ImageRef) ([]byte, error) {
	stream, err := s.API.Image.DownloadImage(s.Context(), &blixardv1.DownloadImageRequest{Name: a.GetDigest()})
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	var b []byte
	for stream.Receive() && uint64(len(b)) <= a.GetSizeBytes() {
		b = append(b, stream.Msg().GetData()...)
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	if sum := sha256.Sum256(b); hex.EncodeToString(sum[:]) != a.GetDigest() {
		return nil, fmt.Errorf("the downloaded file does not have the digest sha256:%s", a.GetDigest())
	}
	return b, nil
}

// checkLock returns an error unless a lock matches the references in p.
func checkLock(lock []byte, p *blixardv1.Pins) error {
	err := nixflake.CheckLock(lock, nixflake.Pins{Nixpkgs: p.GetNixpkgs(), FlakeParts: p.GetFlakeParts(), Microvm: p.GetMicrovm(), Modules: p.GetModules()})
	if err == nil {
		return nil
	}
	return &failure.Failure{Code: failure.ExitUsage, What: "the pins are not changed", Why: err.Error(),
		Next: "run 'blixard vm render -f SPEC -o DIR' with the same references; then run 'nix flake lock path:DIR', and use DIR/flake.lock"}
}

// LongHelp has the help texts that don't fit in the line of their flag.
var LongHelp = kong.Vars{
	"pins_file_help": "YAML file with nixpkgs, flake_parts, microvm, modules and lock. Missing keys get their default.",
}
