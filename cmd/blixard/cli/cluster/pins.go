package cluster

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The operator sets pins for the whole cluster. Nix silently discards a lock that does not match the
// references, and each host would then build something different. So the command checks the lock
// against the references.

type pinsCmd struct {
	Get    pinsGetCmd    `cmd:"" default:"withargs" help:"Show the flake inputs."`
	Update pinsUpdateCmd `cmd:"" help:"Change the flake inputs for VMs that are created or updated later."`
}

type pinsGetCmd struct {
	Stale bool `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *pinsGetCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Cluster.GetPins(cli.Context(), &blixardv1.GetPinsRequest{Stale: c.Stale})
	if err != nil {
		return err
	}
	return showPins(cli, r)
}

func showPins(cli *cmdclient.Client, pins *blixardv1.Pins) error {
	table := output.Table{Head: []string{"INPUT", "FROM"}}
	row := func(input, reference, defaultReference string) {
		if reference == "" {
			reference = defaultReference + " (the default)"
		}
		table.AddRow(input, input, reference)
	}
	row("nixpkgs", pins.GetNixpkgs(), nixflake.DefaultNixpkgs)
	row("flake-parts", pins.GetFlakeParts(), nixflake.DefaultFlakeParts)
	row("microvm", pins.GetMicrovm(), nixflake.DefaultMicrovm)
	row("blixard-modules", pins.GetModules(), "the modules of the building host")

	if lock := pins.GetLock(); lock != nil {
		table.Notes = append(table.Notes, fmt.Sprintf("Locked by sha256:%s (%s).", lock.GetDigest(), output.Bytes(lock.GetSizeBytes())))
	} else {
		table.Notes = append(table.Notes, "Not locked: the first build of each VM locks the newest versions for that VM. "+
			"'blixard cluster pins update --lock FILE' locks them for all VMs.")
	}
	return cli.Print(pins, table)
}

// pinsUpdateCmd changes the given pins. An empty reference restores the default.
type pinsUpdateCmd struct {
	File           string  `short:"f" placeholder:"FILE" help:"${pins_file_help}" predictor:"file"`
	Nixpkgs        *string `placeholder:"FLAKE" help:"Flake reference of nixpkgs (default: its unstable branch)."`
	FlakeParts     *string `placeholder:"FLAKE" help:"Flake reference of flake-parts."`
	Microvm        *string `placeholder:"FLAKE" help:"Flake reference of microvm.nix."`
	BlixardModules *string `placeholder:"FLAKE" help:"Flake reference of Blixard's modules (default: those of the building daemon)."`
	Lock           *string `placeholder:"FILE" help:"flake.lock file for these inputs. If empty, the first build of a VM locks them." predictor:"file"`
}

func (c *pinsUpdateCmd) Run(cli *cmdclient.Client) error {
	if *c == (pinsUpdateCmd{}) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "nothing to change",
			Next: "use references such as --nixpkgs github:NixOS/nixpkgs/nixos-25.11, --lock FILE, or -f FILE for all pins",
		}
	}
	hasOnlyFile := *c == (pinsUpdateCmd{File: c.File})
	if c.File != "" && !hasOnlyFile {
		return failure.Usagef("-f replaces all pins, and cannot be combined with other flags")
	}

	files := &draft.VM{} // only uploads the lock
	pins, err := c.wantedPins(cli, files)
	if err != nil {
		return err
	}
	if err := files.ResolveImages(cli); err != nil {
		return err
	}

	if pins.Lock != nil {
		lock, err := downloadImage(cli, pins.Lock)
		if err != nil {
			return fmt.Errorf("cannot compare the lock with the references: %w", err)
		}
		if err := checkLock(lock, pins); err != nil {
			return err
		}
	}

	return cli.RunChange(func(id string) error {
		stored, err := cli.API.Cluster.SetPins(cli.Context(), &blixardv1.SetPinsRequest{RequestId: id, Pins: pins})
		if err != nil {
			return err
		}
		return showPins(cli, stored)
	})
}

// wantedPins returns the pins in -f, or else those of the cluster with the changes of the flags. It adds
// the reference to a new lock to files.
func (c *pinsUpdateCmd) wantedPins(cli *cmdclient.Client, files *draft.VM) (*blixardv1.Pins, error) {
	if c.File != "" {
		pins := &blixardv1.Pins{}
		return pins, draft.ReadMessage(c.File, cli.In, files, pins)
	}

	pins, err := cli.API.Cluster.GetPins(cli.Context(), &blixardv1.GetPinsRequest{})
	if err != nil {
		return nil, err
	}

	draft.SetIfGiven(&pins.Nixpkgs, c.Nixpkgs)
	draft.SetIfGiven(&pins.FlakeParts, c.FlakeParts)
	draft.SetIfGiven(&pins.Microvm, c.Microvm)
	draft.SetIfGiven(&pins.Modules, c.BlixardModules)
	switch {
	case c.Lock == nil: // the lock stays
	case *c.Lock == "":
		pins.Lock = nil
	default:
		pins.Lock = files.Refer("--lock", *c.Lock, draft.Lock)
	}
	return pins, nil
}

// downloadImage reads a small image into memory, and verifies its digest.
func downloadImage(cli *cmdclient.Client, image *blixardv1.ImageRef) ([]byte, error) {
	stream, err := cli.API.Image.DownloadImage(cli.Context(), &blixardv1.DownloadImageRequest{Name: image.GetDigest()})
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	var content []byte
	for stream.Receive() && uint64(len(content)) <= image.GetSizeBytes() {
		content = append(content, stream.Msg().GetData()...)
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}

	if sum := sha256.Sum256(content); hex.EncodeToString(sum[:]) != image.GetDigest() {
		return nil, fmt.Errorf("the downloaded file does not have the digest sha256:%s", image.GetDigest())
	}
	return content, nil
}

// checkLock returns an error unless a lock matches the references in pins.
func checkLock(lock []byte, pins *blixardv1.Pins) error {
	references := nixflake.Pins{
		Nixpkgs:    pins.GetNixpkgs(),
		FlakeParts: pins.GetFlakeParts(),
		Microvm:    pins.GetMicrovm(),
		Modules:    pins.GetModules(),
	}
	if err := nixflake.CheckLock(lock, references); err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "the pins are not changed",
			Why:  err.Error(),
			Next: "run 'blixard vm render -f SPEC -o DIR' with the same references; then run 'nix flake lock path:DIR', and use DIR/flake.lock",
		}
	}
	return nil
}

// LongHelp has the help texts that don't fit in the line of their flag.
var LongHelp = kong.Vars{
	"pins_file_help": "YAML file with nixpkgs, flake_parts, microvm, modules and lock. Missing keys get their default.",
}
