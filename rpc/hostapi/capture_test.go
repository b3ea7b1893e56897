package hostapi_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/rpctest"
)

type captureMessage = hostv1.CaptureDisksResponse

// scriptedDisks answers each capture with the next list of messages.
type scriptedDisks struct {
	hostapi.Disks
	scripts chan []*captureMessage
}

func (d scriptedDisks) CaptureDisks(_ context.Context, _ *hostv1.CaptureDisksRequest, send func(*captureMessage) error) error {
	for _, message := range <-d.scripts {
		if err := send(message); err != nil {
			return err
		}
	}
	return nil
}

func TestServerChecksTheCaptureOfAHost(t *testing.T) {
	disks := scriptedDisks{scripts: make(chan []*captureMessage, 1)}
	quiet := slog.New(slog.DiscardHandler)
	server := &rpctest.Node{Log: quiet}
	host := &rpctest.Node{HostOnly: true, Disks: disks, Log: quiet}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, server, host)

	describe := func(volume *hostv1.CapturedVolume) *captureMessage {
		return &captureMessage{Part: &hostv1.CaptureDisksResponse_Volume{Volume: volume}}
	}
	piece := func(index uint64, length int) *captureMessage {
		return &captureMessage{Part: &hostv1.CaptureDisksResponse_Piece{Piece: &hostv1.CapturedPiece{Index: index, Data: make([]byte, length)}}}
	}
	moment := &captureMessage{Part: &hostv1.CaptureDisksResponse_Moment{Moment: &hostv1.CaptureMoment{}}}
	volume := describe(&hostv1.CapturedVolume{Uid: "1-1", Bytes: hostv1.PieceBytes + 7})
	end := &captureMessage{Part: &hostv1.CaptureDisksResponse_End{End: &hostv1.CaptureEnd{}}}

	for name, test := range map[string]struct {
		messages []*captureMessage
		err      string
	}{
		"valid, with a heartbeat":  {[]*captureMessage{{}, moment, volume, piece(0, hostv1.PieceBytes), piece(1, 7), end}, "<nil>"},
		"no moment":                {[]*captureMessage{volume, end}, "moment is missing"},
		"no volume":                {[]*captureMessage{moment, end}, "1-1 is missing"},
		"no end":                   {[]*captureMessage{moment, volume}, "incomplete"},
		"another volume":           {[]*captureMessage{moment, describe(&hostv1.CapturedVolume{Uid: "1-2"})}, "not the next one"},
		"changes without a parent": {[]*captureMessage{moment, describe(&hostv1.CapturedVolume{Uid: "1-1", Tracked: true})}, "no parent"},
		"piece before its volume":  {[]*captureMessage{moment, piece(0, 0)}, "out of range"},
		"repeated piece":           {[]*captureMessage{moment, volume, piece(1, 7), piece(1, 7)}, "out of order"},
		"short piece":              {[]*captureMessage{moment, volume, piece(0, 7)}, "has 7 bytes"},
		"piece after the end":      {[]*captureMessage{moment, volume, end, piece(1, 7)}, "follows the end"},
	} {
		disks.scripts <- test.messages
		req := &hostv1.CaptureDisksRequest{Volumes: []*hostv1.CaptureVolume{{Uid: "1-1"}}}
		err := server.Server.Hosts.CaptureDisks(t.Context(), host.State.Node(host.ID), req, func(*captureMessage) error { return nil })
		if !strings.Contains(fmt.Sprint(err), test.err) {
			t.Errorf("%s: got %v, want %q", name, err, test.err)
		}
	}
}
