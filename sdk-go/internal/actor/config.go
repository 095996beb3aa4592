package main

import (
	"context"
	"errors"

	"github.com/folkmoot/folkmoot/sdk-go/config"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func init() {
	operations["config.open"] = openConfig
	operations["config.current"] = func(_ context.Context, c *call) (any, error) {
		opened, err := handle[configHandle](c)
		if err != nil {
			return nil, err
		}
		return opened.reader.Current(), nil
	}
}

// settings is the type of all configurations in the scenarios.
type settings struct {
	Name   string `json:"name"`
	Limits struct {
		Min int64 `json:"min"`
		Max int64 `json:"max"`
	} `json:"limits"`
	Tags []string `json:"tags"`
}

func validateSettings(_ context.Context, _, next *settings) error {
	if next.Limits.Min > next.Limits.Max {
		return errors.New("min exceeds max")
	}
	return nil
}

type configHandle struct {
	*feed
	reader *config.Reader[settings]
}

func (h configHandle) close(ctx context.Context) error {
	h.reader.Close()
	return h.feed.close(ctx)
}

func openConfig(ctx context.Context, c *call) (any, error) {
	options := []config.Option{
		config.WithDefaults(settings{Tags: []string{}}),
		config.WithExtends(c.texts("extends")...),
		config.WithProfiles(c.texts("profiles")...),
		config.WithLabels(c.labels("attrs")),
	}
	if c.flag("validate") {
		options = append(options, config.WithValidator(validateSettings))
	}
	if c.flag("cache") {
		options = append(options, config.WithCacheDir(c.folder))
	}
	if c.has("initial_timeout") {
		options = append(options, config.WithInitialTimeout(c.duration("initial_timeout")))
	}

	reader, err := config.Watch[settings](ctx, c.client, c.text("namespace"), options...)
	if err != nil {
		return nil, err
	}
	c.save(configHandle{newFeed(reader.Events, showConfigEvent), reader})
	return object{}, nil
}

func showConfigEvent(event config.Event[settings]) any {
	switch event.Kind {
	case config.Changed:
		paths := append([]string{}, event.ChangedPaths...)
		return object{"event": event.Kind, "new": event.New, "changed_paths": paths, "source": event.Source}
	case config.Rejected:
		return object{"event": event.Kind, "code": string(store.CodeOf(event.Err))}
	default:
		return object{"event": event.Kind}
	}
}
