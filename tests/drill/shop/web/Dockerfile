FROM 127.0.0.1:1/debian
COPY shop.py /
EXPOSE 80
CMD ["python3", "/shop.py"]
