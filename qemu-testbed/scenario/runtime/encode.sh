#!/bin/sh
# Lays each line of the input over a test picture, encodes that with x264 in two threads, and prints
# the checksum of each packet. The flags make the result the same on every CPU.
exec ffmpeg -v error -nostdin -probesize 32 -f rawvideo -pixel_format gray -video_size 4x4 -i - \
    -filter_complex 'testsrc2=size=320x240[back]; [back][0]overlay=x=2*mod(n\,99):shortest=1' \
    -sws_flags bitexact -c:v libx264 -preset veryfast -tune zerolatency -threads 2 \
    -x264-params cpu-independent=1 -flags bitexact -fflags bitexact -flush_packets 1 -f framemd5 -
