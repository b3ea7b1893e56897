package runner

import (
	"context"
	"errors"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
)

// CaptureDisks sends the content that volumes of this host have at one moment.
func (h *Host) CaptureDisks(context.Context, *hostv1.CaptureDisksRequest, func(*hostv1.CaptureDisksResponse) error) error {
	return errors.New("this host can't capture volumes yet")
}
