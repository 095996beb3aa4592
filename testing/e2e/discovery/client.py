"""Calls the service for ever, and prints the name of the instance that answered: `client.py xds:///api`."""

import sys
import time

import grpc

channel = grpc.insecure_channel(sys.argv[1])
while True:
    try:
        print(channel.unary_unary("/test.Api/Name")(b"")[2:].decode(), flush=True)
    except grpc.RpcError as error:
        print("error", repr(error.details()), flush=True)
    time.sleep(0.005)
