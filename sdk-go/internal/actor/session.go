package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
)

func init() {
	operations["hello"] = hello
	operations["bye"] = bye
	operations["session.check"] = func(_ context.Context, c *call) (any, error) {
		return object{}, c.session.Check()
	}
	operations["session.close"] = func(ctx context.Context, c *call) (any, error) {
		return object{}, c.session.Close(ctx)
	}
	operations["session.lease"] = func(_ context.Context, c *call) (any, error) {
		return object{"id": fmt.Sprintf("%x", c.session.Lease())}, nil
	}
	operations["session.lost"] = func(ctx context.Context, c *call) (any, error) {
		select {
		case <-c.session.Context().Done():
			return showError(context.Cause(c.session.Context())), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	operations["session.states"] = func(_ context.Context, c *call) (any, error) {
		show := func(state folkmoot.SessionState) any { return object{"state": state} }
		c.save(newFeed(c.session.States, show))
		return object{}, nil
	}
}

func hello(ctx context.Context, c *call) (any, error) {
	client, err := folkmoot.Connect(ctx, connectOptions(c.args)...)
	if err != nil {
		return nil, err
	}

	opened := connection{client: client, folder: c.text("folder")}
	if c.has("ttl") {
		opened.session, err = client.NewSession(ctx, folkmoot.WithTTL(c.duration("ttl")), folkmoot.AllowShortTTL())
		if err != nil {
			return nil, errors.Join(err, client.Close())
		}
	}

	c.actor.mutex.Lock()
	defer c.actor.mutex.Unlock()
	c.actor.connection = opened
	return object{"language": "go"}, nil
}

func connectOptions(a args) []folkmoot.Option {
	options := []folkmoot.Option{folkmoot.WithEndpoints(a.texts("endpoints")...), folkmoot.WithEnvironment(a.text("environment"))}
	// Most scenarios inject faults, whose log lines would bury the results.
	if os.Getenv("FOLKMOOT_ACTOR_LOG") == "" {
		options = append(options, folkmoot.WithLogger(slog.New(slog.DiscardHandler)))
	}
	if a.has("password_command") {
		options = append(options, folkmoot.WithPasswordCommand(a.text("user"), a.text("password_command")))
	} else if a.has("user") {
		options = append(options, folkmoot.WithCredentials(a.text("user"), a.text("password")))
	}
	if files := a.nested("tls"); files.has("ca") {
		options = append(options, folkmoot.WithTLSFiles(files.text("ca"), files.text("cert"), files.text("key")))
	}
	if a.flag("lazy") {
		options = append(options, folkmoot.WithLazyConnect())
	}
	return options
}

func bye(ctx context.Context, c *call) (any, error) {
	c.actor.mutex.Lock()
	handles := c.actor.handles
	c.actor.handles = map[string]any{}
	c.actor.mutex.Unlock()

	var failures []error
	for _, opened := range handles {
		if opened, ok := opened.(closer); ok {
			failures = append(failures, opened.close(ctx))
		}
	}
	if c.session != nil {
		failures = append(failures, c.session.Close(ctx))
	}
	failures = append(failures, c.client.Close())
	return object{}, errors.Join(failures...)
}
