package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The operator sets pins for the whole cluster. Nix silently discards a lock that does not match the
// references, and each host would then build something different. So the command checks the lock
// against the references.

func (c *ClusterPinsShowCmd) Run(s *session) error {
	r, err := s.API.Cluster.GetPins(s.ctx, &blixardv1.GetPinsRequest{Stale: c.Stale})
	if err != nil {
		return err
	}
	return s.showPins(r)
}

func (s *session) showPins(p *blixardv1.Pins) error {
	return s.printResult(s.g, p, func() table {
		t := table{head: []string{"INPUT", "FROM"}}
		for _, i := range listPins(p) {
			from := i.ref
			if i.isDefault {
				from += " (the default)"
			}
			t.names = append(t.names, i.name)
			t.rows = append(t.rows, []string{i.name, from})
		}
		if l := p.GetLock(); l != nil {
			t.notes = append(t.notes, fmt.Sprintf("Locked by sha256:%s (%s).", l.GetDigest(), bytesText(l.GetSizeBytes())))
		} else {
			t.notes = append(t.notes, "Not locked: the first build of each VM locks the newest versions for that VM. 'blixard cluster pins set --lock FILE' locks them for all VMs.")
		}
		return t
	})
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

func (c *ClusterPinsSetCmd) Run(t *terminal, s *session) error {
	if *c == (ClusterPinsSetCmd{}) {
		return &failure.Failure{Code: failure.ExitUsage, What: "nothing to change", Next: "use references such as --nixpkgs github:NixOS/nixpkgs/nixos-25.11, --lock FILE, or -f FILE for all pins"}
	}
	if c.File != "" && *c != (ClusterPinsSetCmd{File: c.File}) {
		return failure.Usagef("-f replaces all pins, and cannot be combined with other flags")
	}
	d, pins := &draft{}, &blixardv1.Pins{}
	if c.File != "" {
		if err := readMessage(c.File, t.in, d, pins); err != nil {
			return err
		}
	}
	if c.File == "" {
		r, err := s.API.Cluster.GetPins(s.ctx, &blixardv1.GetPinsRequest{})
		if err != nil {
			return err
		}
		pins = r
		c.applyFlags(d, pins)
	}
	if err := d.resolveImages(s.ctx, s.Client, s.terminal); err != nil {
		return err
	}
	if pins.Lock != nil {
		lock, err := s.downloadImage(pins.Lock)
		if err != nil {
			return fmt.Errorf("cannot compare the lock with the references: %w", err)
		}
		if err := checkLock(lock, pins); err != nil {
			return err
		}
	}
	return s.runChange(func(id string) error {
		r, err := s.API.Cluster.SetPins(s.ctx, &blixardv1.SetPinsRequest{RequestId: id, Pins: pins})
		if err != nil {
			return err
		}
		return s.showPins(r)
	})
}

func (c *ClusterPinsSetCmd) applyFlags(d *draft, p *blixardv1.Pins) {
	setIfGiven(&p.Nixpkgs, c.Nixpkgs)
	setIfGiven(&p.FlakeParts, c.FlakeParts)
	setIfGiven(&p.Microvm, c.Microvm)
	setIfGiven(&p.Modules, c.BlixardModules)
	switch {
	case c.Lock == nil:
	case *c.Lock == "":
		p.Lock = nil
	default:
		p.Lock = d.referImage("--lock", *c.Lock, "")
		d.refs[0].maxBytes = 1 << 20
	}
}

// downloadImage reads a small image into memory, and verifies its digest.
func (s *session) downloadImage(a *blixardv1.ImageRef) ([]byte, error) {
	stream, err := s.API.Image.DownloadImage(s.ctx, &blixardv1.DownloadImageRequest{Name: a.GetDigest()})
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
	return &failure.Failure{Code: failure.ExitUsage, What: "the pins are not changed", Why: strings.TrimPrefix(err.Error(), "nixflake: "),
		Next: "run 'blixard vm render -f SPEC -o DIR' with the same references; then run 'nix flake lock path:DIR', and use DIR/flake.lock"}
}
