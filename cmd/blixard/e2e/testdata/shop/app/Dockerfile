FROM scratch
COPY app version /
CMD ["/app"]
