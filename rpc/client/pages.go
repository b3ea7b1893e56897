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
	token := ""
	for {
		resp, err := get(token)
		if err != nil {
			return nil, err
		}

		// The result is complete, so it must not get the token of any page.
		current := P(resp)
		token = current.GetNextPageToken()
		message := current.ProtoReflect()
		message.Clear(message.Descriptor().Fields().ByName("next_page_token"))
		proto.Merge(P(all), current)

		if token == "" {
			return all, nil
		}
	}
}
