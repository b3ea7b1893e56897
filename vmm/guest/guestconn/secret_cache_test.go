package guestconn

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestRestartWithoutServersUsesTheLastValue(t *testing.T) {
	var value string
	var failure error
	c := NewSecretCache("1-1", func(context.Context, string, string) ([]byte, error) { return []byte(value), failure }, slog.New(slog.DiscardHandler))
	key := []*blixardv1.SecretMount{{Secret: "key"}}
	for _, step := range []struct {
		value   string
		failure error
		want    string
	}{{"first", nil, "first"}, {"second", nil, "second"}, {"", errors.New("no quorum"), "second"}} {
		value = step.value
		failure = step.failure
		err := c.Refresh(t.Context(), key)
		if list, _ := c.Get(t.Context(), key); err != nil || string(list[0].Value) != step.want || list[0].Path != "/run/secrets/key" || list[0].Mode != 0o444 {
			t.Errorf("%+v: %+v, %v", step, list, err)
		}
	}
	failure = ErrSecretDenied
	if err := errors.Join(c.Refresh(t.Context(), nil), c.Refresh(t.Context(), key)); !errors.Is(err, ErrSecretDenied) {
		t.Errorf("the host has kept a secret that the VM no longer used: %v", err)
	}
}
