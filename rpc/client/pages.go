package client

import "google.golang.org/protobuf/proto"

// page is one response of a paginated list call.
type page[T any] interface {
	*T
	proto.Message
	GetNextPageToken() string
}

// AllPages returns all pages of a list as one message. get returns the page of a token.
func AllPages[T any, P page[T]](get func(token string) (*T, error)) (*T, error) {
	all := new(T)
	for token := ""; ; {
		r, err := get(token)
		if err != nil {
			return nil, err
		}
		token = P(r).GetNextPageToken()
		m := P(r).ProtoReflect()
		m.Clear(m.Descriptor().Fields().ByName("next_page_token"))
		proto.Merge(P(all), P(r))
		if token == "" {
			return all, nil
		}
	}
}
