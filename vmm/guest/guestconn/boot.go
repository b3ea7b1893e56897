package guestconn

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/console"
)

// A NixOS guest reports its boot on the console, which works without the agent and in the initrd:
//
//	blixard-boot: booting []
//	blixard-boot: booted [grafana.service] [10.1.0.5]
//	[   12.345678] blixard-boot: failed [var-lib.mount]
//
// The first list has the failed units, and the second, if there is one, all IPv4 addresses of the guest.
// nixflake/modules/core/boot-units.nix writes these lines. A line with another prefix is a quotation,
// such as the output of journalctl for an earlier boot.
var bootLine = regexp.MustCompile(`(?:^|\[[ 0-9.TC]+\] )blixard-boot: (booting|booted|failed) \[([\w:.@\\ -]*)\]( \[[0-9. ]*\])?\r*$`)

const (
	maxBootLine    = 4096 // bytes
	maxFailedUnits = 16
	maxUnitName    = 128 // bytes
	// maxBootRead limits one Next. The log is shorter, so only a guest that keeps writing reaches it.
	maxBootRead = 2 * console.Keep
)

// parseBootLine returns the report in a line of the console, or nil. The guest should have the addresses.
func parseBootLine(line []byte, addresses []string) *logv1.BootReport {
	if len(line) > maxBootLine || !bytes.Contains(line, []byte("blixard-boot: ")) {
		return nil
	}
	match := bootLine.FindSubmatch(line)
	if match == nil {
		return nil
	}
	state := string(match[1])
	units := strings.Fields(string(match[2]))
	slices.Sort(units)

	stateNumber := logv1.BootState_value["BOOT_STATE_"+strings.ToUpper(state)]
	report := &logv1.BootReport{State: logv1.BootState(stateNumber)}

	// The guest chooses these names, so their number and their length are limited.
	units = units[:min(len(units), maxFailedUnits)]
	for _, unit := range units {
		report.FailedUnits = append(report.FailedUnits, unit[:min(len(unit), maxUnitName)])
	}

	if list := string(match[3]); list != "" {
		configured := strings.Fields(strings.Trim(list, " []"))
		for _, address := range addresses {
			if !slices.Contains(configured, address) {
				report.MissingAddresses = append(report.MissingAddresses, address)
			}
		}
	}
	return report
}

// BootReader finds the boot reports in a console log. A BootReader is not safe for concurrent use.
type BootReader struct {
	log       string
	position  string
	addresses []string
	line      []byte // the incomplete last line, cut after more than maxBootLine bytes
	newest    *logv1.BootReport
}

// NewBootReader returns a reader of the output after a position: see console.End. The guest should have the addresses.
func NewBootReader(log, position string, addresses []string) *BootReader {
	return &BootReader{log: log, position: position, addresses: addresses}
}

// Next reads the output since the last call, and returns the last report in it, or nil.
func (b *BootReader) Next(ctx context.Context) (*logv1.BootReport, error) {
	const follow = false
	r, err := console.Open(ctx, b.log, follow, 0)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	r.Resume(b.position)

	b.newest = nil
	_, err = io.Copy(bootLines{b}, io.LimitReader(r, maxBootRead))
	b.position = r.Position()
	if err != nil {
		return b.newest, fmt.Errorf("read the progress of the boot: %w", err)
	}
	return b.newest, nil
}

// bootLines is the writer that divides the output into lines.
type bootLines struct{ *BootReader }

func (b bootLines) Write(p []byte) (int, error) {
	for piece := range bytes.Lines(p) {
		piece, complete := bytes.CutSuffix(piece, []byte("\n"))
		room := maxBootLine + 1 - len(b.line) // one byte more, so that parseBootLine rejects a line that was cut
		b.line = append(b.line, piece[:min(len(piece), room)]...)
		if !complete {
			break
		}

		if report := parseBootLine(b.line, b.addresses); report != nil {
			b.newest = report
		}
		b.line = b.line[:0]
	}
	return len(p), nil
}
