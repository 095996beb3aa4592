package main

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// Watches and views are not public in Go. All recipes depend on them, so their scenarios run nevertheless.
func init() {
	operations["watch.open"] = func(ctx context.Context, c *call) (any, error) {
		options := store.WatchOptions{From: c.number("from"), PrevKV: c.flag("prev")}
		watch, err := store.Of(c.client).Watch(ctx, c.keys(), options)
		if err == nil {
			c.save(watchHandle{watch})
		}
		return object{}, err
	}
	operations["view.open"] = func(ctx context.Context, c *call) (any, error) {
		view, err := store.Of(c.client).OpenView(ctx, c.keys(), nil)
		if err == nil {
			c.save(viewHandle{view})
		}
		return object{}, err
	}
	operations["view.get"] = func(_ context.Context, c *call) (any, error) {
		view, err := currentView(c)
		if err != nil {
			return nil, err
		}
		return showKV(view.Get(c.text("key"))), nil
	}
	operations["view.snapshot"] = func(_ context.Context, c *call) (any, error) {
		view, err := currentView(c)
		if err != nil {
			return nil, err
		}
		kvs := convertAll(view.Values(), showKV)
		return object{"revision": view.Revision(), "stale": view.IsStale(), "kvs": kvs}, nil
	}
	operations["view.wait_for"] = func(ctx context.Context, c *call) (any, error) {
		view, err := currentView(c)
		for err == nil && view.Revision() < c.number("revision") {
			_, err = view.Next(ctx)
		}
		return object{}, err
	}
	operations["view.close"] = closeHandle
}

type watchHandle struct{ *store.Watch }

func (w watchHandle) next(ctx context.Context) (any, error) {
	batch, err := w.Next(ctx)
	return object{"revision": batch.Revision, "events": convertAll(batch.Events, showWatchEvent)}, err
}

func (w watchHandle) close(context.Context) error {
	w.Close()
	return nil
}

func showWatchEvent(event *mvccpb.Event) object {
	return object{
		"event": strings.ToLower(event.Type.String()),
		"key":   string(event.Kv.Key),
		"value": string(event.Kv.Value),
		"prev":  showKV(event.PrevKv),
	}
}

type viewHandle struct{ *store.View }

func (v viewHandle) close(context.Context) error {
	v.Close()
	return nil
}

// currentView returns the view of a call, after it has applied the changes that have arrived.
func currentView(c *call) (viewHandle, error) {
	view, err := handle[viewHandle](c)
	for hasEvent := true; hasEvent && err == nil; {
		_, hasEvent, err = view.Poll()
	}
	return view, err
}
